//go:build !unix

package main

// limitMemory does nothing, because this system has no setrlimit.
func limitMemory(uint64) error { return nil }
