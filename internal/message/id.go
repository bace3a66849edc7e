package message

import "strconv"

// ChosenIDPrefix begins each stanza ID that package pushhost has chosen,
// because neither an archive nor a room has given the stanza one.
const ChosenIDPrefix = "~#"

// Place returns Verdict.Detail for a Verdict that explains a later stanza of
// its event than the first. The inspector finds the stanza by this text.
func Place(index int) string { return "stanza " + strconv.Itoa(index+1) + " of the event" }
