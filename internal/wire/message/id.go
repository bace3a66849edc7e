package message

// ChosenIDPrefix begins each stanza ID that package pushhost has chosen,
// because neither an archive nor a room has given the stanza one.
const ChosenIDPrefix = "~#"

// maxArchiveID limits the ID of a message in an archive, in bytes. It is far
// above maxID, because the copies of a message are recognised by that ID.
const maxArchiveID = 4096

// ArchiveID returns id, or "" if it is too long for an archive to have chosen
// it. Unlike [Kept], it makes no copy.
func ArchiveID(id string) string {
	if len(id) > maxArchiveID {
		return ""
	}
	return id
}
