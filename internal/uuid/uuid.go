// Package uuid generates random UUIDs. In Push 2.0, they are the IDs of
// messages. Push services pass these IDs to APNs, which only accepts a UUID as
// the ID of a notification (apns-id).
package uuid

import (
	"crypto/rand"
	"fmt"
)

// New returns a random UUID (RFC 9562 §5.4), which cannot be guessed.
func New() string { return Format(Random()) }

// Random returns the bytes of a random UUID.
func Random() (b [16]byte) {
	_, _ = rand.Read(b[:]) // never fails

	b[6] = b[6]&0x0f | 0x40 // the version, 4
	b[8] = b[8]&0x3f | 0x80 // the variant
	return b
}

// Format returns the text of a UUID.
func Format(b [16]byte) string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
