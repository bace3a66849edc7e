// Package guide names sections of the pages for a server's author, so that the
// report of a mistake can lead to the step that the server has skipped.
package guide

// A Section is a page in the folder docs, and the anchor of a heading. The zero
// value is no section.
type Section string

// These are the sections that reports name.
const (
	StartAndStop       Section = "hosts.md#start-and-stop"
	Announce           Section = "hosts.md#announce-push"
	Sessions           Section = "hosts.md#report-sessions"
	NoStreamManagement Section = "hosts.md#without-stream-management"
	StreamManagement   Section = "hosts.md#with-stream-management"
	Messages           Section = "hosts.md#report-messages"
	Requests           Section = "hosts.md#subscription-requests"
	Registrations      Section = "hosts.md#keep-the-registrations"
	SignOut            Section = "hosts.md#a-new-password-or-a-deleted-account"
	Rooms              Section = "hosts.md#with-rooms"
	HoldingBack        Section = "hosts.md#holding-stanzas-back"
	OtherServers       Section = "recipes.md#servers-that-work-differently"
	Bind2              Section = "recipes.md#bind-2"
	Recipes            Section = "recipes.md#how-do-i-"
)

// Cite returns text, followed by the URL of s. If s is zero, it returns only
// text.
func (s Section) Cite(text string) string {
	if s == "" {
		return text
	}
	return text + "; see https://github.com/xmpp-push/push/blob/main/docs/" + string(s)
}
