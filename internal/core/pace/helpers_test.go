package pace

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// The tests name a session by a string.
type (
	testPacer = Pacer[string, content]
	testBatch = batch[string, content]
	testList  = batchList[string, content]
)

// content is the tests' Content.
type content struct {
	class Class
	body  string
}

func (c content) Class() Class { return c.class }

func (c content) AsMissed() content {
	c.class = Important
	return c
}

func (c content) WithoutBody() (content, bool) {
	return content{class: c.class}, c.body != ""
}

// LeastNeeded chooses the oldest content with the lowest class.
func (content) LeastNeeded(list []*content) (index int) {
	for i, c := range list {
		if c.class < list[index].class {
			index = i
		}
	}
	return index
}

const (
	resumed Reason = iota + 1
	disabled
	read
)

var reasonNames = []string{"none", "resumed", "disabled", "read"}

// expect reports an error if got and want differ. The argument what is the
// expression with the value got.
func expect[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	assert.Equal(t, want, got, what)
}
