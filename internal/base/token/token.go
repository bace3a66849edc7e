// Package token shortens device tokens for logs, errors and recordings.
// Whoever knows a whole token may be able to ring or silence its device.
//
// A token is the node of a registration. It has three forms:
//
//	whole    7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21
//	Masked   7c1d0f…d2bc3…9e21
//	Short    7c1d0f…9e21
//
// A node stays whole if it is too short for a vendor's token, or if it belongs
// to Push 2.0, where it is the name of a device.
package token

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

const (
	maxWhole = 16 // the characters of the longest node that stays whole
	head     = 6  // the characters that stay at the start
	tail     = 4  // the characters that stay at the end
	digits   = 5  // the length of the hash in the result of Masked

	push2Node = "urn:xmpp:push2:0#" // push.Push2Node
)

// Short returns a node for a log or an error. A node and its masked form give
// the same result.
func Short(node string) string {
	r := toShorten(node)
	if r == nil {
		return node
	}
	return string(r[:head]) + "…" + string(r[len(r)-tail:])
}

// Masked returns a node for a recording. A short hash keeps similar nodes
// apart. If the node is already masked, Masked returns it unchanged.
func Masked(node string) string {
	r := toShorten(node)
	if r == nil || isMasked(r) {
		return node
	}
	sum := sha256.Sum256([]byte(node))
	hash := fmt.Sprintf("%x", sum)[:digits]
	return string(r[:head]) + "…" + hash + "…" + string(r[len(r)-tail:])
}

// Matches reports whether text is one of the three forms of a node. The node
// itself can be whole or masked.
func Matches(node, text string) bool {
	if node == text {
		return true
	}
	// Most nodes differ at once, and need no hash.
	if node == "" || text == "" || node[0] != text[0] {
		return false
	}
	return Short(node) == text || Masked(node) == Masked(text)
}

// toShorten returns the characters of a node, or nil if it stays whole.
func toShorten(node string) []rune {
	if len(node) <= maxWhole || strings.HasPrefix(node, push2Node) {
		return nil
	}
	r := []rune(node)
	if len(r) <= maxWhole {
		return nil
	}
	return r
}

// isMasked reports whether r is a result of Masked.
func isMasked(r []rune) bool {
	return len(r) == head+1+digits+1+tail && r[head] == '…' && r[head+1+digits] == '…'
}
