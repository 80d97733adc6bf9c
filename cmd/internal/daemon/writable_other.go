//go:build !unix

package daemon

// checkWritable always succeeds, because this system offers no way to check without writing.
func checkWritable(string) error { return nil }
