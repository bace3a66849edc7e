package pushhttp

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Operators read the JSON in a terminal.
func TestJSONEscapesControls(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.Header.Set("Accept", "application/json")
	w := httptest.NewRecorder()
	new(Handler).render(w, r, http.StatusOK, "", "é\u202e\u009b")
	assert.Equal(t, `"é\u202e\u009b"`+"\n", w.Body.String())
}
