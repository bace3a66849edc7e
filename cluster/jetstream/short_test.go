package jetstream

import "testing"

// skipShort skips a test with the flag -short. It is for tests that wait for
// several leases, or that move much data.
func skipShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes some seconds")
	}
}
