//go:build !unix

package sqlstore

// isReadOnlyFile reports false, because files inherit their folder's rights.
func isReadOnlyFile(string) bool { return false }
