// Package xmpp has the parts of the example that know nothing of push: XML
// elements, connections and their login, a queue and an archive. Your server
// has its own, so you need not read these.
package xmpp

import (
	"encoding/xml"
	"fmt"
	"strings"
)

// An Element is a top-level element of a stream, with the attributes that the
// server uses.
type Element struct {
	XMLName xml.Name
	From    string  `xml:"from,attr,omitempty"`
	To      string  `xml:"to,attr,omitempty"`
	ID      string  `xml:"id,attr,omitempty"`
	Type    string  `xml:"type,attr,omitempty"`
	H       *uint32 `xml:"h,attr"`
	PrevID  string  `xml:"previd,attr,omitempty"`
	Inner   string  `xml:",innerxml"`
}

// Parse returns the zero Element for text that is not well-formed.
func Parse(text []byte) Element {
	var e Element
	if err := xml.Unmarshal(text, &e); err != nil {
		return Element{}
	}
	return e
}

// XML returns the text of e.
func (e Element) XML() []byte {
	text, _ := xml.Marshal(e) // each field can be marshalled
	return text
}

// Stanza returns the text of a stanza whose payload is inner.
func Stanza(name, typ, from, to, inner string) []byte {
	e := Element{XMLName: xml.Name{Local: name}, Type: typ, From: from, To: to, Inner: inner}
	return e.XML()
}

// A Request is the payload of an IQ, with the parts that the server uses.
type Request struct {
	XMLName  xml.Name
	Resource string `xml:"resource"`
	Password string `xml:"password"`
	QueryID  string `xml:"queryid,attr"`
	Publish  struct {
		Node string `xml:"node,attr"`
		Item struct {
			ID string `xml:"id,attr"`
		} `xml:"item"`
	} `xml:"publish"`
}

// Request returns the zero Request if e has no payload.
func (e Element) Request() Request {
	var r Request
	_ = xml.Unmarshal([]byte(e.Inner), &r)
	return r
}

// Result returns the result of the IQ e, with the payload inner.
func (e Element) Result(inner string) []byte { return e.reply("result", inner) }

// Refusal returns an error for the IQ e (RFC 6120 §8.3.3).
func (e Element) Refusal(condition string) []byte {
	const format = `<error type="cancel"><%s xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`
	return e.reply("error", fmt.Sprintf(format, condition))
}

func (e Element) reply(typ, inner string) []byte {
	r := Element{XMLName: e.XMLName, From: e.To, To: e.From, ID: e.ID, Type: typ, Inner: inner}
	return r.XML()
}

// Bare returns a JID without its resource.
func Bare(address string) string {
	address, _, _ = strings.Cut(address, "/")
	return address
}
