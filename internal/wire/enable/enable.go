// Package enable reads the elements <enable/> and <disable/> that clients send.
// It supports XEP-0357 with the extensions of Tigase, and Push 2.0.
package enable

import (
	"fmt"
	"slices"
	"strings"

	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push/internal/wire/stanzaxml"
	"github.com/xmpp-push/push/wishes"
)

const (
	// MaxFormFields limits the number of fields in a publish-options form.
	MaxFormFields = 32
	// MaxFormBytes limits the size of a publish-options form. The size is the
	// total length of names, types and values, plus 16 for each field and each
	// value.
	MaxFormBytes = 8192
)

// FormType is the name of the field that says what a form is for (XEP-0068).
const FormType = "FORM_TYPE"

const (
	nsForm       = "jabber:x:data"
	nsPush2      = "urn:xmpp:push2:0"
	nsMatch      = "urn:xmpp:push2:match:"
	nsNotifyOnly = "urn:xmpp:push2:send:notify-only:0"
	nsEncrypted  = "urn:xmpp:push2:send:sce+rfc8291+rfc8292:0"
)

// Payload is an <enable/> or <disable/> as the client sent it.
type Payload struct {
	Enable        bool // whether the element is an <enable/>
	Push2         bool // whether the element belongs to Push 2.0
	Service, Node string
	Options       []Field
	Wishes        wishes.Wishes
	// Fault is the first error in the element, or nil.
	Fault *stanza.Error

	hasForm  bool
	formSize int // compared with MaxFormBytes
}

// Field is a field of a publish-options form.
type Field struct {
	Var, Type string
	Values    []string
}

// Read reads the current element of r. If the element is a <disable/>, Read
// only reads its attributes.
func Read(r *stanzaxml.Reader) Payload {
	p := Payload{Enable: r.Local == "enable", Push2: r.Space == nsPush2}
	if !p.Push2 {
		p.Service = r.Attr("jid")
		p.Node = r.Attr("node")
	}
	switch {
	case !p.Enable:
		return p
	case p.Push2:
		p.readPush2(r)
	default:
		p.readAttributes(r)
		for range r.Children {
			if r.Is(nsForm, "x") {
				p.readForm(r)
			} else {
				p.readExtension(r)
			}
		}
	}
	p.finish()
	return p
}

// ServiceName returns the name of the attribute or element that contains the
// address of the push service.
func (p *Payload) ServiceName() string {
	if p.Push2 {
		return "service"
	}
	return "jid"
}

// refuse sets p.Fault, unless it is already set.
func (p *Payload) refuse(c stanza.Condition, text string) {
	if p.Fault != nil {
		return
	}
	p.Fault = &stanza.Error{Type: stanza.Modify, Condition: c, Text: map[string]string{"en": text}}
}

func (p *Payload) badRequest(text string) { p.refuse(stanza.BadRequest, text) }

func (p *Payload) tooLarge(format string, args ...any) {
	p.refuse(stanza.NotAcceptable, fmt.Sprintf(format, args...))
}

// readText returns the text of the current element, which must not have
// children. The argument name describes the element in an error.
func (p *Payload) readText(r *stanzaxml.Reader, name string, limit int) string {
	text, hasChildren := r.Text(limit)
	if hasChildren {
		p.badRequest(name + " contains elements")
	}
	return text
}

// readForm reads the form with the publish options. A form without fields
// counts as missing.
func (p *Payload) readForm(r *stanzaxml.Reader) {
	if p.hasForm {
		p.badRequest("there is more than one form")
		return
	}
	p.hasForm = true
	switch r.SharedAttr("type") {
	case "submit", "form", "":
		// XEP-0004 requires the type submit. But some clients send the type
		// form, and the examples of XEP-0357 have no type.
	default:
		p.badRequest("the form's type is not submit")
	}
	for range r.Named(nsForm, "field") {
		f := Field{Var: r.Attr("var"), Type: r.Attr("type")}
		if len(p.Options) == MaxFormFields {
			p.tooLarge("the form has more than %d fields", MaxFormFields)
		}
		p.addFormSize(f.Var, f.Type)
		if p.Fault != nil {
			return
		}
		for range r.Named(nsForm, "value") {
			v := p.readText(r, "a value of the form", MaxFormBytes)
			p.addFormSize(v)
			if p.Fault != nil {
				return
			}
			f.Values = append(f.Values, v)
		}
		p.checkField(f)
		p.Options = append(p.Options, f)
	}
}

// checkField refuses a field that makes the form invalid. A push service would
// refuse each publish, and the app would never learn of it.
func (p *Payload) checkField(f Field) {
	hasSpace := func(s string) bool { return s != strings.TrimSpace(s) }
	switch {
	case strings.TrimSpace(f.Var) == "" && f.Type != "fixed":
		p.badRequest("a field of the form has no var attribute (XEP-0004 §3.2)")
	case hasSpace(f.Type):
		p.badRequest("the type attribute of a field has white space around it (XEP-0004 §3.3)")
	case f.Var != FormType: // the other checks are for FORM_TYPE
	case slices.ContainsFunc(p.Options, func(o Field) bool { return o.Var == FormType }):
		p.badRequest("the form has more than one field FORM_TYPE (XEP-0004 §3.2)")
	case len(f.Values) != 1 || f.Values[0] == "":
		p.badRequest("the field FORM_TYPE must have exactly one value (XEP-0068)")
	case hasSpace(f.Values[0]):
		p.badRequest("the value of FORM_TYPE has white space around it; " +
			"send the form without indentation")
	}
}

// addFormSize adds the lengths of texts to the size of the form.
func (p *Payload) addFormSize(texts ...string) {
	p.formSize += 16
	for _, s := range texts {
		p.formSize += len(s)
		if stanzaxml.CheckText(s) != nil {
			p.badRequest("the form contains something other than text")
		}
	}
	if p.formSize > MaxFormBytes {
		p.tooLarge("the form is larger than %d bytes", MaxFormBytes)
	}
}

// TooLarge returns the refusal of a request that exceeds the limits of a stanza.
func TooLarge() *stanza.Error {
	const format = "the request has too many attributes, or over %d bytes or %d levels"
	text := fmt.Sprintf(format, stanzaxml.MaxBytes, stanzaxml.MaxDepth)
	return &stanza.Error{
		Type: stanza.Modify, Condition: stanza.NotAcceptable, Text: map[string]string{"en": text},
	}
}
