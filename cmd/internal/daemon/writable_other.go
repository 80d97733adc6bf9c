//go:build !unix

package daemon

// writable has no way to find out without writing.
func writable(string) error { return nil }
