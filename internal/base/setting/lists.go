package setting

import (
	"iter"
	"strings"
)

// lists contains the settings of a push.Policy whose values are lists.
var lists = []string{"AllowedServices", "Services"}

// ListWarnings finds the settings whose list replaces what earlier ones have
// listed. That is valid, but the author has probably meant to add to the list.
// The settings are written NAME=VALUE. ListWarnings iterates over their indexes
// and a warning for each.
func ListWarnings(settings []string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		isSet := make(map[string]bool)
		for i, s := range settings {
			name, _, _ := strings.Cut(s, "=")
			name = strings.TrimSpace(name)
			// A name such as Services.a.example.Loud adds to its list.
			first, _, _ := strings.Cut(name, ".")
			for _, list := range lists {
				replaces := Same(name, list)
				if replaces && isSet[list] && !yield(i, list+replacesList) {
					return
				}
				if replaces || Same(first, list) {
					isSet[list] = true
				}
			}
		}
	}
}

const replacesList = " replaces the earlier list; to keep both, write one list with commas"
