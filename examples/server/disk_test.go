package main

import (
	"context"
	"database/sql"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// This file tests the time between the arrival of a message and its commit. To
// make this time long, another process locks the database.

// stopDisk prevents the server's database from committing, until the returned
// function is called.
func stopDisk(t *testing.T, dir string) (goOn func()) {
	t.Helper()
	db, err := sql.Open("sqlite",
		"file:"+filepath.Join(dir, "server.db")+"?_pragma=busy_timeout(10000)")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := db.Conn(t.Context())
	if err == nil {
		_, err = conn.ExecContext(t.Context(), "BEGIN IMMEDIATE")
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		if _, err := conn.ExecContext(context.Background(), "ROLLBACK"); err != nil {
			t.Error(err)
		}
		conn.Close()
		db.Close()
	}
}

// TestNotifyBeforeCommit checks the server while the database cannot commit.
// Phones must be woken at once. But no message may be acknowledged, delivered
// or shown in the archive before it was committed. Phones that connect in the
// meantime must get their messages right after the commit.
func TestNotifyBeforeCommit(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	t.Parallel()
	const patience = time.Minute
	dir := t.TempDir()
	p := start(t, dir, "-user", "juliet:pw", "-user", "romeo:pw", "-user", "nurse:pw", "-quiet")
	defer p.end(syscall.SIGKILL)
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	within := func(d time.Duration) context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), d)
		t.Cleanup(cancel)
		return ctx
	}
	login := func(user string) peer.Login {
		return peer.Login{
			Domain: "localhost", User: user, Password: "pw", Resource: "r", Resumable: true,
		}
	}
	service, err := peer.ConnectService(p.dialService(), pushDomain, "s")
	ok(err)
	phone := make(map[string]*peer.Client)
	// Juliet's phone sleeps, and the nurse's has no session.
	for _, user := range []string{"juliet", "nurse"} {
		phone[user], err = peer.Connect(p.dial(), login(user))
		ok(err)
		ok(phone[user].Available())
		ok(phone[user].EnablePush(t.Context(), pushDomain, user, "s3"))
		ok(phone[user].Settle(t.Context()))
	}
	phone["juliet"].Drop()
	phone["nurse"].Close()
	romeo, err := peer.Connect(p.dial(), login("romeo"))
	ok(err)
	ok(romeo.Settle(t.Context()))

	goOn := stopDisk(t, dir)
	for user := range phone {
		_, err = romeo.Chat(user+"@localhost", "to "+user)
		ok(err)
	}
	woken := make(map[string]bool)
	for range phone {
		pub, err := service.Next(within(patience))
		ok(err)
		woken[pub.Node] = true
	}
	if !woken["juliet"] || !woken["nurse"] {
		t.Errorf("notified: %v, want juliet and nurse", woken)
	}
	if err := romeo.Settle(within(300 * time.Millisecond)); err == nil {
		t.Error("messages were acknowledged before they were committed")
	}
	var juliet *peer.Client
	resumed := make(chan error, 1)
	go func() {
		var err error
		juliet, err = phone["juliet"].Resume(p.dial())
		resumed <- err
	}()
	nurse, err := peer.Connect(p.dial(),
		peer.Login{Domain: "localhost", User: "nurse", Password: "pw", Resource: "r"})
	ok(err)
	asked := make(chan []string, 1)
	go func() { asked <- archive(t, nurse) }()
	select {
	case err := <-resumed:
		t.Errorf("the session was resumed before the commit: %v", err)
	case texts := <-asked:
		t.Errorf("the archive answered before the commit: %q", texts)
	case <-time.After(300 * time.Millisecond):
	}

	goOn()
	ok(<-resumed)
	ok(juliet.Body(within(patience), "to juliet"))
	if texts := <-asked; len(texts) != 1 || texts[0] != "to nurse" {
		t.Errorf("the archive contains %q, want only the nurse's message", texts)
	}
	ok(romeo.Settle(within(patience)))
	quiet := within(1500 * time.Millisecond)
	if pub, err := service.Next(quiet); err == nil {
		t.Errorf("published again: %+v", pub)
	}
}

// TestServerKilledBeforeCommit kills the server after a notification was sent,
// and before its message was committed. The phone was woken too early. The
// sender has no acknowledgement, so the message is sent again, and must exist
// only once.
func TestServerKilledBeforeCommit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := []string{"-user", "juliet:pw", "-user", "romeo:pw", "-quiet"}
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	p := start(t, dir, args...)
	service, err := peer.ConnectService(p.dialService(), pushDomain, "s")
	ok(err)
	login := func(user string) peer.Login {
		return peer.Login{
			Domain: "localhost", User: user, Password: "pw", Resource: "r", Resumable: true,
		}
	}
	phone, err := peer.Connect(p.dial(), login("juliet"))
	ok(err)
	ok(phone.EnablePush(t.Context(), pushDomain, "n1", "s3"))
	phone.Close()
	romeo, err := peer.Connect(p.dial(), login("romeo"))
	ok(err)
	ok(romeo.Settle(t.Context()))
	goOn := stopDisk(t, dir)
	for i := range 3 {
		_, err = romeo.Chat("juliet@localhost", fmt.Sprint("message ", i))
		ok(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = service.Next(ctx)
	ok(err)
	p.end(syscall.SIGKILL)
	goOn()

	p = start(t, dir, args...)
	defer p.end(syscall.SIGTERM)
	service, err = peer.ConnectService(p.dialService(), pushDomain, "s")
	ok(err)
	romeo, err = romeo.Resume(p.dial())
	ok(err)
	_, err = service.Next(ctx)
	ok(err)
	ok(romeo.Settle(ctx))
	got := &bodies{seen: make(map[string]int)}
	again := login("juliet")
	again.Got = got.got
	phone, err = peer.Connect(p.dial(), again)
	ok(err)
	ok(phone.Send(element.New("", "presence")))
	got.check(t, "juliet", 3)
	if texts := archive(t, phone); len(texts) != 3 {
		t.Errorf("the archive contains %q, want three messages", texts)
	}
}
