package main

import (
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"strings"

	"github.com/xmpp-push/push/internal/element"
)

// With XEP-0388, clients need only one round trip to log in. They can bind a
// resource and enable features (XEP-0386), or resume a session (XEP-0198 §9),
// in the same request.

const nsBind2 = "urn:xmpp:bind:0"

// inlineFeatures returns the features that a client can request with its login.
func inlineFeatures() *element.Element {
	bind := element.New(nsBind2, "inline")
	for _, f := range []string{nsSM, nsCarbons, nsCSI} {
		bind.Add(element.New(nsBind2, "feature", "var", f))
	}
	return element.New(nsSASL2, "inline").Add(
		element.New(nsBind2, "bind").Add(bind), element.New(nsSM, "sm"),
	)
}

// success sends the success element to a client. It contains the client's
// address and the results of its other requests.
func (in *login) success(t *stream, as string, rest ...any) {
	e := element.New(nsSASL2, "success")
	if in.additionalData != "" {
		e.Add(saslElement(nsSASL2, "additional-data", in.additionalData))
	}
	e.Add(element.New(nsSASL2, "authorization-identifier").Add(as))
	t.send(e.Add(rest...))
}

// enterInline handles the requests that a client sent with its login. It
// returns no session and no error if the client still has to bind a resource.
//
// XEP-0386 lets a server drop the offline messages here, because the client can
// fetch them from the archive. But Conversations queries the archive only if it
// knows an earlier message (MessageArchiveManager.java, catchup). So the server
// drops them only after a query; see session.usesArchive.
func (s *Server) enterInline(t *stream, in *login) (*session, error) {
	a := in.acct
	var rest []any
	if resume := in.request.Child(nsSM, "resume"); resume != nil {
		x, failed := a.resume(t, resume, func(x *session, resumed *element.Element) {
			in.success(t, x.jid.String(), resumed) // and no stream features
		})
		if x != nil {
			return x, nil
		}
		rest = append(rest, failed)
	}
	bind := in.request.Child(nsBind2, "bind")
	if bind == nil {
		in.success(t, a.jid, rest...)
		return nil, nil
	}
	resource := in.resource(bind.Child(nsBind2, "tag").Text())
	x, out := a.bind(t, resource, in.client, func(x *session) {
		bound := x.enableInline(bind)
		// A session that can be resumed must be stored first.
		s.db.After(func(err error) {
			if err == nil {
				in.success(t, x.jid.String(), append(rest, bound)...)
				t.sendStreamElement("features", element.New(nsCSI, "csi"))
			}
		})
	})
	s.route(out...)
	if x == nil {
		t.close("policy-violation")
		return nil, errors.New("no resource")
	}
	return x, nil
}

// enableInline enables the features that a client has requested together with
// its resource, and returns the answer.
func (x *session) enableInline(bind *element.Element) *element.Element {
	bound := element.New(nsBind2, "bound")
	if enable := bind.Child(nsSM, "enable"); enable != nil {
		bound.Add(x.enableSM(enable))
	}
	x.carbons = bind.Child(nsCarbons, "enable") != nil
	x.inactive = bind.Child(nsCSI, "inactive") != nil
	x.save()
	return bound
}

// resource returns a resource for a client with the given tag. A client that
// has sent its ID always gets the same resource, so that its new session
// replaces its old one.
func (in *login) resource(tag string) string {
	unique := newID()
	if in.client != "" {
		sum := sha256.Sum256([]byte(in.acct.jid + "\x00" + in.client))
		unique = strings.ToLower(base32.StdEncoding.EncodeToString(sum[:10]))
	}
	if tag == "" {
		return unique
	}
	return tag + "~" + unique
}
