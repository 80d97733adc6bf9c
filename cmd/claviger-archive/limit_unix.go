//go:build unix

package main

import "syscall"

// limitMemory limits the writable memory of this process. The process dies if it needs more.
func limitMemory(bytes uint64) error {
	return syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: bytes, Max: bytes})
}
