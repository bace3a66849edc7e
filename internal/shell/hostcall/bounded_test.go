package hostcall

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestLoggerCutsLongTexts(t *testing.T) {
	huge := strings.Repeat("x", 1<<20)
	var out strings.Builder
	log := Logger(slog.New(slog.NewTextHandler(&out, nil)))
	log.With("a", huge).Warn("refused", "b", huge, "c", errors.New(huge), "d", "short", "e", 5)
	assert.Less(t, out.Len(), 4*maxValue)
	assert.Contains(t, out.String(), "… d=short e=5")
}
