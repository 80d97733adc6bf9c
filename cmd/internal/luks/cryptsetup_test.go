//go:build linux

package luks

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// The host writes the header that cryptsetup prints, so the guest must not buffer unlimited output.
func TestOutputOfCryptsetupIsLimited(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	// The fake prints too much on both streams, and exits with the code in its third argument.
	script := fmt.Sprintf("#!/bin/sh\nhead -c %d /dev/zero\nhead -c %[1]d /dev/zero >&2\nexit $3\n", maxOutput+1)
	if err := os.WriteFile(filepath.Join(dir, "cryptsetup"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}

	stdout, err := cryptsetup{}.output(t.Context(), "0")
	if err != nil || len(stdout) != maxOutput {
		t.Errorf("kept %d bytes of standard output, want %d; error: %v", len(stdout), maxOutput, err)
	}

	failure, ok := errors.AsType[*Error](cryptsetup{}.run(t.Context(), "1"))
	if !ok {
		t.Fatal("exit code 1 did not result in an *Error")
	}
	if len(failure.Said) != 4<<10 {
		t.Errorf("kept %d bytes of standard error, want %d", len(failure.Said), 4<<10)
	}
}
