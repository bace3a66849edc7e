package simulation

import (
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the protocols with which apps enable push, and their
// secrets.

type protocol string

const (
	xep0357          protocol = "XEP-0357"
	tigase           protocol = "Tigase's payload"
	push2            protocol = "Push 2.0"
	push2WithContent protocol = "Push 2.0 with content"
)

// The apps' keys, in base64. The public key is the generator of P-256.
const (
	sharedKey = "MDEyMzQ1Njc4OWFiY2RlZg=="
	publicKey = "BGsX0fLhLEJH+Lzm5WOkQPJ3A32BLeszoPShOUXYmMKW" +
		"T+NC4v4af5uO5+tKfA+eFivOM1drMV7Oy7ZAaDe/UfU="
)

// secretPrefix begins the secret of a registration. The device's name follows,
// and a number that grows with each new secret.
const secretPrefix = secret + "-"

// errOldSecret is the reply to a publish whose secret the app has replaced.
var errOldSecret error = &push.ReplyError{Type: "cancel", Condition: "item-not-found"}

// chooseProtocols chooses the protocols, and adds bounces and new secrets.
func (p *plan) chooseProtocols(d dice) {
	for i := range p.protocols {
		p.protocols[i] = pick(d, xep0357, xep0357, xep0357, tigase, push2, push2WithContent)
	}
	if d.oneIn(3) {
		tr := trouble{
			what: pick(d, services...), how: pick(d, isNotFound, isUnreachable),
			lasts: pick(d, time.Minute, 10*time.Minute), users: p.lively + p.crowd,
		}
		if tr.users < 10 {
			tr.lasts = pick(d, tr.lasts, 2*time.Hour, 2*time.Hour, 12*time.Hour)
		}
		p.addTrouble(tr, d.IntN(steps))
	}
	if d.oneIn(2) {
		p.addTrouble(trouble{what: thePhone, how: getsNewSecret}, d.IntN(steps))
	}
}

func (d *device) usesPush2() bool { return d.protocol == push2 || d.protocol == push2WithContent }

func (d *device) key() push.Key {
	if d.usesPush2() {
		return push.Key{Service: string(d.service), Node: push.Push2Node + d.name}
	}
	return push.Key{Service: string(d.service), Node: d.name}
}

// deviceName returns the name of the device that n is for. With Push 2.0, the
// token decides, because the node has the session's ID if a cluster has lost
// the login.
func deviceName(n *push.Notification) string {
	if n.Wishes == nil || n.Wishes.Push2 == nil {
		return strings.TrimPrefix(n.Node, push.Push2Node)
	}
	token := strings.TrimPrefix(n.Wishes.Push2.Client.Reveal(), secretPrefix)
	return strings.TrimRight(token, "0123456789")
}

// enableXML returns the payload of a request with the device's newest secret.
func (d *device) enableXML() []byte {
	var extension []byte
	switch d.protocol {
	case tigase:
		extension = el(`<encrypt xmlns="tigase:push:encrypt:0" alg="aes-128-gcm">%s</encrypt>`,
			sharedKey)
	case push2:
		extension = el(`<send xmlns="%s"/>`, push.NSNotifyOnly)
	case push2WithContent:
		extension = el(`<send xmlns="%s"><ua-public>%s</ua-public>`+
			`<auth-secret>%s</auth-secret></send>`, push.NSEncrypted, publicKey, sharedKey)
	default:
	}
	newest := secretPrefix + d.name + strconv.Itoa(d.newestSecret)
	if d.usesPush2() {
		return el(`<enable xmlns="urn:xmpp:push2:0"><service>%s</service><client>%s</client>`+
			`<match profile="urn:xmpp:push2:match:important">%s</match></enable>`,
			d.service, newest, extension)
	}
	return el(`<enable xmlns="urn:xmpp:push:0" jid="%s" node="%s">`+
		`<x xmlns="jabber:x:data" type="submit"><field var="secret"><value>%s</value></field></x>`+
		`%s</enable>`, d.service, d.name, newest, extension)
}

func (d *device) disableXML() []byte {
	if d.usesPush2() {
		return el(`<disable xmlns="urn:xmpp:push2:0"/>`)
	}
	return el(`<disable xmlns="urn:xmpp:push:0" jid="%s" node="%s"/>`, d.service, d.name)
}

// hasOldSecret reports whether the server has confirmed a newer secret than the
// one in n. A hook that talks nonsense can have removed the secret from n.
func (d *device) hasOldSecret(n *push.Notification) bool {
	var sent string
	if n.Wishes != nil && n.Wishes.Push2 != nil {
		sent = n.Wishes.Push2.Client.Reveal()
	}
	for _, f := range n.Options {
		if f.Var == "secret" {
			sent = f.Values[0]
		}
	}
	number, err := strconv.Atoi(strings.TrimPrefix(sent, secretPrefix+d.name))
	return err == nil && number < d.confirmedSecret
}

// renewSecret lets the user's phone log in briefly and send a new secret, while
// its push service is slow to answer a publish.
func (u *user) renewSecret() {
	if u.changing > 0 {
		return
	}
	c := u.clients[0]
	d := u.device(c.name)
	if c.session != nil {
		u.end(c)
	}
	slow := trouble{what: d.service, how: isSlow, delay: 1500 * time.Millisecond}
	slow.users = u.number + 1
	u.ongoing = append(u.ongoing, &ongoing{slow, u.now() + time.Second})
	u.chat()
	u.settle()
	u.pass(500 * time.Millisecond)
	d.newestSecret++
	u.logIn(c)
	u.enable(c)
	u.pass(500 * time.Millisecond)
	if c.isAlive() {
		u.logOut(c)
	}
	u.pass(time.Second)
}
