package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"hash"
	"slices"
	"strings"

	"mellium.im/sasl"
)

// This file implements the server's side of SCRAM (RFC 5802), because package
// mellium.im/sasl has no channel binding for servers.

const (
	// scramRounds is the number of iterations of SCRAM (RFC 7677 §4).
	scramRounds = 4096
	// tlsExporter is the only type of channel binding that the server offers.
	tlsExporter = "tls-exporter"
)

// channelBinding returns the data of the type tls-exporter (RFC 9266 §2). It
// returns nil without TLS, and for TLS 1.2 without an extended master secret.
//
// TLS 1.2 has different results for an empty context and for none. Monal uses
// none (MLStream.m, channelBindingData_TLSExporter). Conversations uses this
// type only with TLS 1.3 (ChannelBinding.java, best).
func (t *stream) channelBinding() []byte {
	conn, ok := t.conn.(*tls.Conn)
	if !ok {
		return nil
	}
	state := conn.ConnectionState()
	data, err := state.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32)
	if err != nil {
		return nil
	}
	return data
}

// scram continues an exchange after the client's first message, and returns the
// server's final message. plus is set for a mechanism with channel binding.
func (x *saslExchange) scram(newHash func() hash.Hash, plus bool, message string) (string, error) {
	first, ok := parseClientFirst(message)
	if !ok || !x.allowsBindingFlag(first.bindingFlag, plus) {
		return "", errNotAuthorized
	}
	password := x.identify(first.user, first.actFor)
	salt := x.srv.salt(x.name)
	salted := sasl.SCRAMSaltPassword(newHash, password, salt, scramRounds)

	encode := base64.StdEncoding.EncodeToString
	nonce := first.nonce + newID()
	challenge := fmt.Sprintf("r=%s,s=%s,i=%d", nonce, encode(salt), scramRounds)
	message, err := x.ask(challenge)
	if err != nil {
		return "", err
	}

	binding := []byte(first.header)
	if plus {
		binding = append(binding, x.stream.channelBinding()...)
	}
	final, ok := parseClientFinal(message)
	if !ok || final.nonce != nonce || final.binding != encode(binding) {
		return "", errNotAuthorized
	}
	proof, signature := scramSign(newHash, salted, first.bare+","+challenge+","+final.withoutProof)
	if !hmac.Equal(final.proof, proof) {
		return "", errNotAuthorized
	}
	return "v=" + encode(signature), nil
}

// allowsBindingFlag reports whether the client's statement about channel
// binding agrees with the mechanism and with the server's offer (RFC 5802 §6).
func (x *saslExchange) allowsBindingFlag(flag string, plus bool) bool {
	if plus {
		return flag == "p="+tlsExporter
	}
	if flag == "y" {
		// The client has seen no mechanism with channel binding. If the server
		// has offered one, somebody has removed it on the way.
		return !slices.Contains(mechanisms(x.stream, x.space), scramSHA256Plus)
	}
	return flag == "n"
}

// scramSign returns ClientProof and ServerSignature (RFC 5802 §3).
func scramSign(
	newHash func() hash.Hash, saltedPassword []byte, authMessage string,
) (proof, signature []byte) {
	mac := func(key []byte, text string) []byte {
		h := hmac.New(newHash, key)
		h.Write([]byte(text))
		return h.Sum(nil)
	}
	clientKey := mac(saltedPassword, "Client Key")
	h := newHash()
	h.Write(clientKey)
	storedKey := h.Sum(nil)

	proof = make([]byte, len(clientKey))
	subtle.XORBytes(proof, clientKey, mac(storedKey, authMessage))
	serverKey := mac(saltedPassword, "Server Key")
	return proof, mac(serverKey, authMessage)
}

// salt returns the salt for a name. Names without an account have one too, so
// that SCRAM does not show which accounts exist.
func (s *Server) salt(name string) []byte {
	h := hmac.New(sha256.New, []byte(s.saltKey))
	h.Write([]byte(name))
	return h.Sum(nil)[:16]
}

// clientFirst is the client's first message (RFC 5802 §7).
type clientFirst struct {
	// The message is the concatenation of header and bare.
	header, bare string

	bindingFlag string // "n", "y" or "p=TYPE", if the client is correct
	actFor      string // the authorization identity, or empty
	user        string
	nonce       string
}

// unescapeName decodes the commas and equals signs in a name.
var unescapeName = strings.NewReplacer("=2C", ",", "=3D", "=").Replace

// parseClientFirst parses "FLAG,[a=NAME],n=NAME,r=NONCE". It ignores further
// attributes, which Monal sends to test the server.
func parseClientFirst(message string) (first clientFirst, ok bool) {
	parts := strings.Split(message, ",")
	if len(parts) < 4 {
		return clientFirst{}, false
	}
	actFor, hasActFor := strings.CutPrefix(parts[1], "a=")
	if !hasActFor && parts[1] != "" {
		return clientFirst{}, false
	}
	user, hasUser := strings.CutPrefix(parts[2], "n=")
	nonce, hasNonce := strings.CutPrefix(parts[3], "r=")
	if !hasUser || !hasNonce || nonce == "" {
		return clientFirst{}, false
	}
	header := parts[0] + "," + parts[1] + ","
	return clientFirst{
		header:      header,
		bare:        message[len(header):],
		bindingFlag: parts[0],
		actFor:      unescapeName(actFor),
		user:        unescapeName(user),
		nonce:       nonce,
	}, true
}

// clientFinal is the client's final message (RFC 5802 §7).
type clientFinal struct {
	withoutProof string // the message up to its last attribute
	binding      string // in Base64
	nonce        string
	proof        []byte
}

// parseClientFinal parses "c=BINDING,r=NONCE,p=PROOF". It ignores further
// attributes before the proof.
func parseClientFinal(message string) (final clientFinal, ok bool) {
	parts := strings.Split(message, ",")
	if len(parts) < 3 {
		return clientFinal{}, false
	}
	last := len(parts) - 1
	binding, hasBinding := strings.CutPrefix(parts[0], "c=")
	nonce, hasNonce := strings.CutPrefix(parts[1], "r=")
	encodedProof, hasProof := strings.CutPrefix(parts[last], "p=")
	if !hasBinding || !hasNonce || !hasProof {
		return clientFinal{}, false
	}
	proof, err := base64.StdEncoding.DecodeString(encodedProof)
	if err != nil {
		return clientFinal{}, false
	}
	return clientFinal{
		withoutProof: strings.Join(parts[:last], ","),
		binding:      binding,
		nonce:        nonce,
		proof:        proof,
	}, true
}
