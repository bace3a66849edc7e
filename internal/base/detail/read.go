package detail

import (
	"fmt"
	"slices"
	"strings"
)

// This file turns the texts of the public types back into causes.

// Read returns the Cause in the Detail of a Verdict or a Decision. It returns
// None for any other text, such as a veto of the host.
func Read(text string) Cause {
	if i := slices.Index(texts[:], text); i >= 0 {
		return Cause(i)
	}
	return None
}

// ReadPlace is the inverse of Place. It returns -1 for any other text.
func ReadPlace(text string) (index int) {
	var n int
	if _, err := fmt.Sscanf(text, placeFormat, &n); err != nil {
		return -1
	}
	return n - 1
}

// Condition returns the error condition in a Health.Cause.
func Condition(cause string) string { return strings.TrimSuffix(cause, DeviceBack) }

// IsDeviceBack reports whether a Health.Cause says that the device is back.
func IsDeviceBack(cause string) bool { return strings.HasSuffix(cause, DeviceBack) }

// FindWrongSender reports whether a Reply.Detail is the text of an error that
// wraps a WrongSender. If so, it returns the text from the WrongSender on.
func FindWrongSender(text string) (rest string, found bool) {
	i := strings.Index(text, wrongSenderText)
	if i < 0 {
		return "", false
	}
	return text[i:], true
}
