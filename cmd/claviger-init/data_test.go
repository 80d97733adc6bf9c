//go:build linux

package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestLinksAndSpecialFilesAreRefused(t *testing.T) {
	captureConsole(t)
	for kind, create := range map[string]func(string) error{
		"link": func(name string) error { return os.Symlink(t.TempDir(), name) },
		"pipe": func(name string) error { return unix.Mkfifo(name, 0o600) },
	} {
		folder, target := t.TempDir(), t.TempDir()
		failOnError(t, os.Mkdir(folder+"/data", 0o700))
		failOnError(t, adoptFiles(folder, os.Getuid()))
		failOnError(t, create(folder+"/data/a\nb"))
		wantError(t, adoptFiles(folder, os.Getuid()), `/data/a\nb" is a link or a special file`)
		wantError(t, copyFiles(folder, target, -1), "is a link or a special file")
		if copied, _ := os.ReadDir(target + "/data"); len(copied) != 0 {
			t.Errorf("the %s was copied", kind)
		}
	}
}

func TestInboxIsCopiedOverTheData(t *testing.T) {
	inbox, data := t.TempDir(), t.TempDir()
	for name, text := range map[string]string{inbox + "/node.yaml": "new", inbox + "/a/b/approvals": "yes", data + "/node.yaml": "old one", data + "/log": "kept"} {
		failOnError(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o755)))
	}
	failOnError(t, copyFiles(inbox, data, -1))
	for name, want := range map[string]string{"/node.yaml": "new", "/a/b/approvals": "yes", "/log": "kept"} {
		if got, err := os.ReadFile(data + name); string(got) != want {
			t.Errorf("%s has %q: %v; want %q", name, got, err, want)
		}
	}
	if info, err := os.Stat(data + "/node.yaml"); err != nil || info.Mode() != 0o600 {
		t.Errorf("the copy has the mode of the inbox: %v, %v", info, err)
	}
	wantError(t, copyFiles(inbox+"/files", data, -1), "no such file")
}

func TestInboxIsReadOnceForEachAttachment(t *testing.T) {
	console := captureConsole(t)
	first, again := disk{path: "vdc", sequence: "3", label: inboxLabel}, disk{path: "vdc", sequence: "4", label: inboxLabel}
	var seen []disk
	var read []string
	for _, disks := range [][]disk{{{label: dataLabel}}, {first}, {first}, nil, {first}, {again}, {again}} {
		seen = readNewInboxes(disks, seen, func(d disk) error {
			read = append(read, d.sequence)
			return map[disk]error{again: unix.ENOSPC}[d]
		})
	}
	if got := strings.Join(read, " "); got != "3 4" {
		t.Errorf("read the attachments %s; want 3 4", got)
	}
	wantLine(t, console, "the inbox vdc is copied")
	wantLine(t, console, "not copied completely: no space left")
}

func TestFullDisk(t *testing.T) {
	failOnError(t, checkFree(&unix.Statfs_t{Bsize: 4096, Bavail: 256, Files: 9, Ffree: 1}))
	failOnError(t, checkFree(&unix.Statfs_t{Bsize: 4096, Bavail: 256})) // some shared folders count no files
	wantError(t, checkFree(&unix.Statfs_t{Bsize: 4096, Bavail: 255, Files: 9, Ffree: 1}), "is full")
	wantError(t, checkFree(&unix.Statfs_t{Bsize: 4096, Bavail: 256, Files: 9}), "is full")
}
