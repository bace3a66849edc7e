package parity_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/oddity"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// An ordinary message that follows odd stanzas in the log still alerts.
func TestOddStanzasSilenceNoOther(t *testing.T) {
	testenv.Long(t)
	for _, withTexts := range []bool{false, true} {
		t.Run(fmt.Sprint("texts ", withTexts), func(t *testing.T) {
			var lists [][]string
			for seed := range 3 {
				lists = append(lists, oddity.Stanzas(t, seed)...)
			}
			both(t, func(w *world) {
				host := w.startHost(push.Config{Policy: push.Policy{
					CarryStanzas: true, MinInterval: -1,
					IncludeSender: withTexts, IncludeBody: withTexts,
				}})
				accounts := users(len(lists))
				w.enable(accounts...)
				for i, account := range accounts {
					for j, stanza := range append(lists[i], oddity.Ordinary("paris")) {
						stanza = strings.ReplaceAll(stanza, "USER", account)
						host.Message(account, fmt.Sprint(j), pushhost.XML(stanza))
					}
				}
				for _, account := range accounts {
					w.awaitAlertOf(account, "paris")
				}
			})
		})
	}
}

// awaitAlertOf waits for an alert that carries the message with the given ID.
func (w *world) awaitAlertOf(account, id string) {
	hasID := func(c push.Carried) bool { return c.Stanza.MessageID == id }
	w.until(account+" is alerted", func() bool {
		return slices.ContainsFunc(w.sent(), func(n push.Notification) bool {
			isAlert := n.Account == account && n.Class >= push.ClassImportant
			return isAlert && slices.ContainsFunc(n.Carried, hasID)
		})
	})
}
