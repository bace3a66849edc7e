// Package enum converts the values of enumerations to names, called tokens, and
// back. The tokens appear in text and JSON.
package enum

import "fmt"

// Token returns tokens[v]. If v is not an index of tokens, the result has the
// form "what(v)".
func Token[T ~uint8](what string, tokens []string, v T) string {
	if int(v) < len(tokens) {
		return tokens[v]
	}
	return fmt.Sprintf("%s(%d)", what, uint8(v))
}

// Read sets v to the index of text in tokens. If text is not a known token,
// Read returns an error and does not change v.
func Read[T ~uint8](what string, tokens []string, v *T, text []byte) error {
	for i, t := range tokens {
		if t == string(text) {
			*v = T(i)
			return nil
		}
	}
	return fmt.Errorf("push: unknown %s %.64q", what, text)
}
