package detail

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestRead checks that each cause has words of its own.
func TestRead(t *testing.T) {
	for c := range NumCauses {
		assert.Equal(t, c, Read(c.String()), "cause %d", uint8(c))
	}
	assert.Equal(t, None, Read("waits, for a moderator"))
}

// TestStoredTexts reads the texts on which a decision or a replay depends, as
// recordings, Stores and older nodes have them.
func TestStoredTexts(t *testing.T) {
	for text, want := range map[string]Cause{
		"for another client, and must not be copied":             NoCopy,
		"nothing is set, and only other clients are in the room": NotJoined,
		"a client on another node may be in the room":            AwaitsNode,
		"the device is in the room on another node":              OwnNode,
		"waits, for the user is active in another session":       Grace,
		"waits, for the chat has alerted a moment ago":           Interval,
		"waits, for the host said not now":                       NotBefore,
		"waits, for the user does not want to be disturbed":      DoNotDisturb,
		"waits, for the next try of a disabled device":           Repair,
	} {
		assert.Equal(t, want, Read(text), text)
	}
	assert.Equal(t, 1, ReadPlace("stanza 2 of the event"))
	assert.True(t, IsDeviceBack("forbidden (device is back)"))
	assert.Equal(t, "forbidden", Condition("forbidden (device is back)"))
}

func TestReadPlace(t *testing.T) {
	assert.Equal(t, 300, ReadPlace(Place(300)))
	for _, other := range []string{"", "2", "stanza 2", Again.String()} {
		assert.Equal(t, -1, ReadPlace(other), other)
	}
}

func TestFindWrongSender(t *testing.T) {
	err := WrongSender("other.example")
	rest, found := FindWrongSender(fmt.Errorf("no reply: %w", err).Error())
	assert.True(t, found)
	assert.Equal(t, err.Error(), rest)
	_, found = FindWrongSender("no reply")
	assert.False(t, found)
}
