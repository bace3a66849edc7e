package recent

import "slices"

// This file merges what two processes remember of one account. Their hashes
// must have the same key.

// Prepend puts the entries of older before those of l, unless l has their
// stanza. The caller must not use older afterwards.
func (l *List) Prepend(older *List) {
	added := slices.DeleteFunc(older.entries, func(e Entry) bool { return l.Has(e.ID) })
	l.entries = append(added, l.entries...)
}

// Prepend puts the deliveries of older before those of ds, unless ds has them.
// The caller must not use older afterwards.
func (ds *Deliveries) Prepend(older *Deliveries) {
	own := ds.list
	ds.list = slices.DeleteFunc(older.list, func(d delivery) bool { return ds.Has(d.ID) })
	for _, d := range own {
		ds.add(d)
	}
}
