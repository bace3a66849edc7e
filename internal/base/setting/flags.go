package setting

import (
	"flag"
	"io"
	"slices"
)

// Repeated returns the names of the flags to which args gives different values.
// Package flag silently uses the last one. f must have parsed args without an
// error.
func Repeated(f *flag.FlagSet, args []string) (names []string) {
	values := make(map[string]string)
	again := flag.NewFlagSet(f.Name(), flag.ContinueOnError)
	again.SetOutput(io.Discard)
	f.Visit(func(f *flag.Flag) {
		define := again.Func
		if b, ok := f.Value.(interface{ IsBoolFlag() bool }); ok && b.IsBoolFlag() {
			define = again.BoolFunc
		}
		define(f.Name, "", func(value string) error {
			old, ok := values[f.Name]
			if ok && old != value && !slices.Contains(names, f.Name) {
				names = append(names, f.Name)
			}
			values[f.Name] = value
			return nil
		})
	})
	_ = again.Parse(args)
	return names
}
