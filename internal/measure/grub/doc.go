// Package grub follows GRUB through its configuration, and returns what it measures into a TPM until it starts Linux: each command, and each file
// that it reads.
//
// A Machine has the files and GRUB's own program, and Boot returns the events. Where a command of the configuration has an outcome that no file decides,
// such as a question to the firmware, Boot stops and names the line. The caller can answer with Machine.Known.
//
// The package does no I/O but through the file systems that it is handed.
package grub
