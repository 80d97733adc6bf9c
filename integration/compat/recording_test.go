package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// recordedFile is hidden, and its path is longer than the 100 bytes of a plain tar header.
var recordedFile = filepath.Join("bolt", strings.Repeat("a", 120), ".state")

func writeTestFile(t *testing.T, name, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		t.Fatalf("create a folder: %v", err)
	}
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatalf("write a file: %v", err)
	}
}

// recordTwoReleases saves the release "old" as a folder, and the release "new" as an archive. It returns the checker of a later run.
func recordTwoReleases(t *testing.T) *checker {
	t.Helper()
	c := &checker{root: t.TempDir(), here: t.TempDir(), tmp: t.TempDir()}
	writeTestFile(t, filepath.Join(c.here, "data", "releases.txt"), "old 1\nnew 2\n")
	writeTestFile(t, filepath.Join(c.here, "data", "old", recordedFile), "old")
	writeTestFile(t, filepath.Join(c.recordingDir("new"), recordedFile), "new")
	for _, release := range []string{"old", "new"} {
		if err := c.saveRecording(release); err != nil {
			t.Fatalf("save the release %q: %v", release, err)
		}
	}
	c.tmp = t.TempDir()
	return c
}

func TestNewRecordingAddsOneFile(t *testing.T) {
	c := recordTwoReleases(t)
	entries, err := os.ReadDir(filepath.Join(c.here, "data"))
	if err != nil {
		t.Fatalf("list the recordings: %v", err)
	}
	var got []string
	for _, entry := range entries {
		got = append(got, entry.Name())
	}
	if want := []string{"new.tar.gz", "old", "releases.txt"}; !slices.Equal(got, want) {
		t.Errorf("data/ has %q, want %q", got, want)
	}
}

func TestLaterRunReadsArchivesAndFolders(t *testing.T) {
	c := recordTwoReleases(t)
	if err := c.unpackRecordings(); err != nil {
		t.Fatalf("unpack the recordings: %v", err)
	}
	for _, release := range []string{"old", "new"} {
		if got, err := os.ReadFile(filepath.Join(c.recordingDir(release), recordedFile)); string(got) != release {
			t.Errorf("recorded file = %q (error: %v), want %q", got, err, release)
		}
		if !c.isRecorded(release) {
			t.Errorf("isRecorded(%q) = false, so a second recording would overwrite it", release)
		}
	}
}

// Otherwise the check would assume that the release stored nothing, and pass.
func TestMissingOrTruncatedArchiveIsAnError(t *testing.T) {
	for name, damage := range map[string]func(string) error{
		"missing":   os.Remove,
		"truncated": func(file string) error { return os.Truncate(file, 60) },
	} {
		c := recordTwoReleases(t)
		if err := damage(c.archivePath("new")); err != nil {
			t.Fatalf("damage the archive: %v", err)
		}
		if err := c.unpackRecordings(); err == nil {
			t.Errorf("unpacking a %s archive succeeded, want an error", name)
		}
	}
}

func TestRecordingWithALocalPathIsNotSaved(t *testing.T) {
	c := recordTwoReleases(t)
	writeTestFile(t, filepath.Join(c.recordingDir("next"), "node.yaml"), "data: "+c.tmp)
	if err := c.saveRecording("next"); err == nil {
		t.Error("saving a file that names a local folder succeeded, want an error")
	}
	if c.isRecorded("next") {
		t.Error("the refused recording left an archive")
	}
}
