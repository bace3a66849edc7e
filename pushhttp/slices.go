package pushhttp

// This file contains the functions on slices that package slices lacks.

// first returns the first n items, and the number of the others.
func first[T any](all []T, n int) ([]T, int) {
	n = min(len(all), n)
	return all[:n], len(all) - n
}

// countDistinct returns the number of different names that the items have.
func countDistinct[T any](items []T, name func(T) string) int {
	names := make(map[string]bool, len(items))
	for _, item := range items {
		names[name(item)] = true
	}
	return len(names)
}

// countFunc returns the number of items for which f returns true.
func countFunc[T any](items []T, f func(T) bool) (n int) {
	for _, item := range items {
		if f(item) {
			n++
		}
	}
	return n
}

// movedToEnd returns a copy of items in which those for which f returns true
// come last. Both groups keep their order.
func movedToEnd[T any](items []T, f func(T) bool) []T {
	var kept, moved []T
	for _, item := range items {
		if f(item) {
			moved = append(moved, item)
		} else {
			kept = append(kept, item)
		}
	}
	return append(kept, moved...)
}
