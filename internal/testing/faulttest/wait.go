package faulttest

import (
	"testing"
	"time"
)

// Eventually waits up to 20 seconds for f to return true. Inside testing/synctest, that is fake time.
func Eventually(t testing.TB, what string, f func() bool) {
	t.Helper()
	Within(t, 20*time.Second, what, f)
}

// Within is Eventually with another limit.
func Within(t testing.TB, limit time.Duration, what string, f func() bool) {
	t.Helper()
	for end := time.Now().Add(limit); !f(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("did not happen within %v: %s", limit, what)
		}
	}
}
