package harness

import (
	"testing"
	"time"
)

// Timeout limits each wait for something that must happen. It does not measure speed, and only ends a test that hangs.
const Timeout = 2 * time.Minute

// Eventually repeats an attempt until it succeeds. After Timeout, the test fails with the last error.
func Eventually(t testing.TB, attempt func() error) {
	t.Helper()
	limit := time.Now().Add(Timeout)
	for {
		err := attempt()
		if err == nil {
			return
		}
		if time.Now().After(limit) {
			t.Fatalf("still failing after %v: %v", Timeout, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}
