// Package device simulates the Web Push subscription of a browser. It is used
// in tests.
package device

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
)

// Device is a subscription with its keys.
type Device struct {
	Private *ecdh.PrivateKey
	Secret  []byte
}

// New returns a Device with new keys.
func New() *Device {
	k, err := ecdh.P256().GenerateKey(rand.Reader)
	if err != nil {
		panic(err) // there is no randomness
	}
	d := &Device{Private: k, Secret: make([]byte, 16)}
	_, _ = rand.Read(d.Secret)
	return d
}

// Public returns the public key in base64url.
func (d *Device) Public() string {
	return base64.RawURLEncoding.EncodeToString(d.Private.PublicKey().Bytes())
}

// Auth returns the authentication secret in base64url.
func (d *Device) Auth() string { return base64.RawURLEncoding.EncodeToString(d.Secret) }

// Read decrypts a message (RFC 8291 §3.4, RFC 8188 §2).
func (d *Device) Read(body []byte) (string, error) {
	if len(body) < 86 {
		return "", errors.New("shorter than its header")
	}
	salt := body[:16]
	sender := body[21:86]
	record := body[86:]
	theirs, err := ecdh.P256().NewPublicKey(sender)
	if err != nil {
		return "", err
	}
	shared, err := d.Private.ECDH(theirs)
	if err != nil {
		return "", err
	}
	secret, err := hkdf.Key(sha256.New, shared, d.Secret,
		"WebPush: info\x00"+string(d.Private.PublicKey().Bytes())+string(sender), 32)
	if err != nil {
		return "", err
	}
	key, err := hkdf.Key(sha256.New, secret, salt, "Content-Encoding: aes128gcm\x00", 16)
	if err != nil {
		return "", err
	}
	nonce, err := hkdf.Key(sha256.New, secret, salt, "Content-Encoding: nonce\x00", 12)
	if err != nil {
		return "", err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return "", err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return "", err
	}
	plain, err := aead.Open(nil, nonce, record, nil)
	if err != nil {
		return "", err
	}
	plain, whole := bytes.CutSuffix(bytes.TrimRight(plain, "\x00"), []byte{2})
	if !whole {
		return "", errors.New("the last record does not end with 2 and padding")
	}
	return string(plain), nil
}
