package file

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func appendAndSync(t *testing.T, a *Archive, records ...string) {
	t.Helper()
	for _, r := range records {
		if err := a.Append([]byte(r)); err != nil {
			t.Fatal(err)
		}
	}
	if err := a.Sync(); err != nil {
		t.Fatal(err)
	}
}

func TestDropForgetsWhatWasBeforeTheCut(t *testing.T) {
	t.Parallel()
	a, dir := createArchive(t)
	if err := a.Drop(); err != nil { // nothing was cut
		t.Fatal(err)
	}
	appendAndSync(t, a, "one", "two")
	if err := a.Append([]byte("three, not synced yet")); err != nil {
		t.Fatal(err)
	}
	if err := a.Cut(); err != nil {
		t.Fatal(err)
	}
	appendAndSync(t, a, "four")
	if got, err := readRecords(dir); err != nil || len(got) != 4 {
		t.Fatalf("before the drop: %q, %v; want four records", got, err)
	}
	for range 2 {
		if err := a.Drop(); err != nil {
			t.Fatal(err)
		}
		if got, err := readRecords(dir); err != nil || fmt.Sprintf("%s", got) != "[four]" {
			t.Fatalf("after the drop: %q, %v; want [four]", got, err)
		}
	}
	appendAndSync(t, a, "five")
	if got, err := readRecords(dir); err != nil || fmt.Sprintf("%s", got) != "[four five]" {
		t.Fatalf("after another append: %q, %v; want [four five]", got, err)
	}
}

func TestTrimmedDirectoryIsBounded(t *testing.T) {
	t.Parallel()
	a, dir := createArchive(t)
	record := bytes.Repeat([]byte("x"), 1000)
	for range 200 {
		for range 20 {
			if err := a.Append(record); err != nil {
				t.Fatal(err)
			}
		}
		if err := errors.Join(a.Cut(), a.Append([]byte("checkpoint")), a.Sync(), a.Drop()); err != nil {
			t.Fatal(err)
		}
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	size := int64(0)
	for _, f := range files {
		info, err := f.Info()
		if err != nil {
			t.Fatal(err)
		}
		size += info.Size()
	}
	if len(files) > 2 || size > 2*20*1004 {
		t.Fatalf("4 MB were written: %d files with %d bytes are left", len(files), size)
	}
}

// Drop fails if it cannot remove an old segment, which the test replaces with a non-empty directory. The archive stays usable, and a
// later Drop succeeds.
func TestDropTriesAgain(t *testing.T) {
	t.Parallel()
	a, dir := createArchive(t)
	appendAndSync(t, a, "one")
	if err := a.Cut(); err != nil {
		t.Fatal(err)
	}
	appendAndSync(t, a, "two")
	name := filepath.Join(dir, segmentName(1))
	if err := errors.Join(os.Remove(name), os.Mkdir(name, 0o700), os.WriteFile(filepath.Join(name, "x"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := a.Drop(); err == nil {
		t.Fatal("a file that stays was dropped")
	}
	appendAndSync(t, a, "three")
	if got, err := readRecords(dir); err != nil || fmt.Sprintf("%s", got) != "[two three]" {
		t.Fatalf("records after a failed Drop = %q, %v; want [two three]", got, err)
	}
	if err := os.RemoveAll(name); err != nil {
		t.Fatal(err)
	}
	if err := a.Drop(); err != nil {
		t.Fatal(err)
	}
}

// If the file that names the first segment is malformed, reading starts at segment 1. If it names a missing segment, reading fails.
func TestFirstSegmentNumberIsOnlyAHint(t *testing.T) {
	t.Parallel()
	for name, hint := range map[string]string{"empty": "", "zero": "00000000", "long": "000000011", "short": "1", "text": "abcdefgh", "negative": "-0000001"} {
		a, dir := createArchive(t)
		appendAndSync(t, a, "one")
		if err := os.WriteFile(filepath.Join(dir, firstFileName), []byte(hint), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := readRecords(dir); err != nil || fmt.Sprintf("%s", got) != "[one]" {
			t.Errorf("records with the hint %q = %q, %v; want [one]", name, got, err)
		}
	}
	a, dir := createArchive(t)
	appendAndSync(t, a, "one")
	if err := os.WriteFile(filepath.Join(dir, firstFileName), []byte("00000007"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := readRecords(dir); !errors.Is(err, os.ErrNotExist) || len(got) != 0 {
		t.Errorf("a hint at a file that is not there: %q, %v", got, err)
	}
}

// On a full disk the archive fails for good, with the reason.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("no /dev/full here: ", err)
	}
	a, _ := createArchive(t)
	a.f.Close()
	a.f.File = full
	if err := a.Append([]byte("x")); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := a.Sync(); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("sync to a full disk: %v", err)
		}
	}
	if err := a.Cut(); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("cut after it: %v", err)
	}
}
