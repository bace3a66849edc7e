//go:build unix

package main

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kkyr/fig"
	"gopkg.in/yaml.v2"
)

// This file finds settings that load, but probably not as the operator means.

// A warning describes the problem of a setting, such as "push.ack_delay".
type warning struct{ setting, problem string }

// findWarnings examines a file from which load has read own.
func findWarnings(file string, own pushConfig) []warning {
	var all []warning
	for _, key := range unknownKeys(file) {
		all = append(all, warning{"push." + key, "an unknown setting is ignored"})
	}
	if text, err := os.ReadFile(file); err == nil {
		all = append(all, checkLayout(text)...)
	}
	return slices.Concat(all,
		checkDuration("push.ack_request", own.AckRequest, true),
		checkDuration("push.ack_delay", own.AckDelay, false),
		checkDuration("push.hibernate_time", own.HibernateTime, false),
		checkDuration("push.max_resume", own.MaxResume, true),
	)
}

// checkDuration warns of a duration without a unit. YAML reads "off" and "on"
// as booleans, which package fig turns into "0" and "1".
func checkDuration(setting, text string, canBeOff bool) []warning {
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err != nil, n < 0, time.Duration(n) >= time.Second:
		return nil
	case n > 0:
		return []warning{{setting, "the value means " + text + "ns; write a unit, as in 30s"}}
	case canBeOff:
		return []warning{{setting, "0 and off select the default; write -1s to turn it off"}}
	}
	return []warning{{setting, "0 and off select the default; it cannot be turned off"}}
}

// checkLayout warns of the settings for push that are lost because of their
// place in a YAML or JSON file. It uses the same parser as package fig does for
// YAML, but keeps repeated keys.
func checkLayout(text []byte) []warning {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var sections, more yaml.MapSlice
	if decoder.Decode(&sections) != nil {
		return nil // the file is TOML
	}
	var all []warning
	seen := make(map[string]bool)
	for _, path := range keyPaths("", sections) {
		isInPush := path == "push" || strings.HasPrefix(path, "push.")
		key := path[strings.LastIndex(path, ".")+1:]
		switch {
		case isInPush && seen[path]:
			all = append(all, warning{path, "the key is repeated, and only one of them is read"})
		case path == "modules.stream.hibernate_time": // jackal has this setting too
		case !isInPush && isKnownKey(key):
			all = append(all, warning{path,
				"a setting outside the top-level section push is ignored; check the indentation"})
		}
		seen[path] = true
	}
	if decoder.Decode(&more) == nil && len(more) > 0 {
		all = append(all, warning{fmt.Sprint(more[0].Key), "everything after --- is ignored"})
	}
	return all
}

// keyPaths returns the paths of all keys in a value of YAML, in lower case.
func keyPaths(prefix string, value any) (paths []string) {
	switch value := value.(type) {
	case yaml.MapSlice:
		for _, item := range value {
			path := prefix + strings.ToLower(fmt.Sprint(item.Key))
			paths = append(paths, path)
			paths = append(paths, keyPaths(path+".", item.Value)...)
		}
	case []any:
		for _, element := range value {
			paths = append(paths, keyPaths(prefix, element)...)
		}
	}
	return paths
}

// unknownKeys returns the sorted keys of the section push that load ignores.
func unknownKeys(file string) []string {
	var raw struct {
		Push map[string]any `fig:"push"`
	}
	err := fig.Load(&raw, fig.File(filepath.Base(file)), fig.Dirs(filepath.Dir(file)))
	if err != nil {
		return nil // only load decides whether a file is valid
	}
	keys := slices.Sorted(maps.Keys(raw.Push))
	return slices.DeleteFunc(keys, isKnownKey)
}

// isKnownKey reports whether package fig finds a field of pushConfig for key.
func isKnownKey(key string) bool {
	for field := range reflect.TypeFor[pushConfig]().Fields() {
		if strings.EqualFold(field.Tag.Get("fig"), key) {
			return true
		}
	}
	return false
}
