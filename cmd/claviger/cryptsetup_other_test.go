//go:build !linux

package main

func addCommands(map[string]func()) {}

func withoutDisks() string { return "SKIPPED: disks are encrypted on Linux only" }
