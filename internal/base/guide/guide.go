// Package guide names the sections of docs/hosts.md, so that the report of a
// server's mistake can lead to the step that the server has skipped.
package guide

// A Section is the anchor of a heading. The zero value is no section.
type Section string

// These are the sections that reports name.
const (
	StartAndStop       Section = "start-and-stop"
	Announce           Section = "announce-push"
	Sessions           Section = "report-sessions"
	NoStreamManagement Section = "without-stream-management"
	StreamManagement   Section = "with-stream-management"
	Messages           Section = "report-messages"
	Requests           Section = "subscription-requests"
	Registrations      Section = "keep-the-registrations"
	SignOut            Section = "a-new-password-or-a-deleted-account"
	Rooms              Section = "with-rooms"
	HoldingBack        Section = "holding-stanzas-back"
	OtherServers       Section = "servers-that-work-differently"
	Recipes            Section = "how-do-i-"
)

// Cite returns text, followed by the URL of s. If s is zero, it returns only
// text.
func (s Section) Cite(text string) string {
	if s == "" {
		return text
	}
	return text + "; see https://github.com/xmpp-push/push/blob/main/docs/hosts.md#" + string(s)
}
