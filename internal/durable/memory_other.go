//go:build !ego

package durable

// CheckOnDisk returns an error if the named file or folder is in an EGo enclave's memory. This program is not built for EGo.
func CheckOnDisk(string) error { return nil }
