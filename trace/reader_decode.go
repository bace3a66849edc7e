package trace

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/xmpp-push/push/internal/system/textfile"
)

// This file decodes lines, and skips those that a killed writer has torn.

// objectIn returns the part of a line that should be a JSON object. It returns
// false if the line must be skipped.
func (r *Reader) objectIn(data []byte) ([]byte, bool) {
	data = bytes.TrimPrefix(data, []byte("\ufeff")) // in files that were joined
	if len(bytes.TrimSpace(data)) == 0 {
		return nil, false
	}
	// Lines that end with only a CR are not torn, and decode refuses them.
	if json.Valid(data) || bytes.Contains(data, []byte("}\r{")) {
		return data, true
	}
	// The line may be the incomplete end of a file. If files were joined, the
	// next one follows after that line, or directly after its last byte.
	if r.begun && (!bytes.HasSuffix(data, []byte("\n")) || r.configFollows()) {
		r.tornLines++
		return nil, false
	}
	if !r.begun && data[0] != '{' { // no torn line, but perhaps the header of an archive
		return data, true
	}
	if i := bytes.LastIndex(data, []byte(configBegins)); i > 0 && json.Valid(data[i:]) {
		r.tornLines++
		return data[i:], true
	}
	return data, true
}

// configFollows reports whether the next line is the config line of a Recorder.
func (r *Reader) configFollows() bool {
	next, _ := r.lines.Peek(len(configBegins))
	return string(next) == configBegins
}

// configBegins is the beginning of config lines written by a Recorder.
const configBegins = `{"type":"config"`

// errNotText is the error for an archive other than gzip, and for an encoding
// that no byte-order mark names.
var errNotText = errors.New("not text in UTF-8; " +
	"unpack any archive other than gzip, or save the file as UTF-8")

// decode reads the JSON form of a line. An error contains no text of the line.
func decode(data []byte) (*lineIn, error) {
	if !textfile.IsText(data) {
		return nil, errNotText
	}
	l := new(lineIn)
	err := json.Unmarshal(data, l)
	// A newer format can be the cause of err, for example by a new setting.
	if l.Format > currentFormat {
		return nil, fmt.Errorf("the trace has format %d, but this version reads only up to "+
			"format %d; use a newer version", l.Format, currentFormat)
	}
	if err != nil {
		return nil, fmt.Errorf("not a JSON object of the trace format: %w", explainJSON(err))
	}
	return l, nil
}

// explainJSON replaces an error of package json, which can quote the line.
func explainJSON(err error) error {
	const cure = "each line must be one whole object and end with LF or CRLF, " +
		"so pass the file as it was written"
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Errorf("invalid JSON at byte %d; %s", syntax.Offset, cure)
	}
	wrong, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return err
	}
	if wrong.Field == "" {
		return fmt.Errorf("it is a JSON %s; %s", shorten(wrong.Value), cure)
	}
	field := shorten(strings.TrimPrefix(wrong.Field, "Config."))
	return fmt.Errorf("%s must not be a JSON %s; write numbers as plain integers, "+
		"and put only texts in quotes", field, shorten(wrong.Value))
}
