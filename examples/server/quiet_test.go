package main

import (
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/element"
)

// TestDoNotDisturb sets the presence "dnd" on Juliet's laptop. Her phone must
// be notified of the messages when the laptop changes its presence or logs out.
func TestDoNotDisturb(t *testing.T) {
	bubble(t, func(w *world) {
		phone := w.connect("juliet", "phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "phone", ""))
		phone.Close()
		laptop, romeo := w.connect("juliet", "laptop"), w.connect("romeo", "orchard")
		show := func(text string) {
			presence := element.New("", "presence")
			if text != "" {
				presence.Add(element.New("", "show").Add(text))
			}
			w.ok(laptop.Send(presence))
			w.ok(laptop.Settle(w.ctx()))
		}
		chat := func() {
			_, err := romeo.Chat("juliet@localhost", "hello")
			w.ok(err)
			w.ok(romeo.Settle(w.ctx()))
		}
		show("dnd")
		chat()
		time.Sleep(time.Hour)
		chat()
		w.published(time.Hour)
		show("")
		w.published(time.Second, "phone alert")

		show("dnd")
		chat()
		w.published(time.Hour)
		laptop.Close()
		w.published(time.Second, "phone alert")
	})
}
