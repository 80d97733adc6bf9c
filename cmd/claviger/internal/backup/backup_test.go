package backup

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/kds/api"
)

// backUpOneStore creates a store in a new directory, and returns a backup of it and that directory.
func backUpOneStore(t *testing.T) (b *backup.Backup, dir string) {
	t.Helper()
	dir = t.TempDir()
	key, err := secret.New(make([]byte, 32))
	if err != nil {
		t.Fatal(err)
	}
	var group persist.Group
	m, err := persist.OpenOrCreate(t.Context(), persist.Options{Files: persist.Dir(dir), Name: "notes", Key: key, NoFreshnessUnsafe: true, Group: &group})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	mo, err := group.Moment()
	if err != nil {
		t.Fatal(err)
	}
	defer mo.End()
	var raw bytes.Buffer
	w := backup.NewWriter(&raw, backup.Manifest{App: "notes", Cluster: api.ID{1}, Constraint: "C:aa", Moment: mo.Time})
	_, err = w.Store(t.Context(), mo, persist.Dir(dir), "notes", "")
	name := filepath.Join(t.TempDir(), "b")
	if err := errors.Join(err, w.Close(ed25519.NewKeyFromSeed(make([]byte, 32)), 1), os.WriteFile(name, raw.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	if b, err = backup.Open(name); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b, dir
}

// listDirectory returns the names in a directory, separated by spaces.
func listDirectory(t *testing.T, dir string) string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var list []string
	for _, e := range entries {
		list = append(list, e.Name())
	}
	return strings.Join(list, " ")
}

// A restore fills a new or empty directory, including a mount point that has only lost+found. A restore that fails or is interrupted
// leaves the existing files as they were.
func TestRestoreFillsEmptyDirectoriesAndKeepsOldData(t *testing.T) {
	t.Parallel()
	b, running := backUpOneStore(t)
	at := t.TempDir()
	in := func(name string) string { return filepath.Join(at, name) }
	err := errors.Join(os.MkdirAll(in("disk/lost+found"), 0o700), os.Mkdir(in("empty"), 0o700), os.Symlink("empty", in("link")), os.Mkdir(in("full"), 0o700),
		os.WriteFile(in("full/precious"), nil, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	interrupted, stop := context.WithCancel(t.Context())
	stop()
	for _, name := range []string{"disk", "link", "new", "full"} {
		if old, err := restoreDirectory(interrupted, b, in(name), true); old != "" || !errors.Is(err, context.Canceled) {
			t.Errorf("interrupted restore into %s: got %q, %v; want context.Canceled and no directory set aside", name, old, err)
		}
	}
	if got := listDirectory(t, at) + ", " + listDirectory(t, in("disk")) + listDirectory(t, in("empty")) + ", " + listDirectory(t, in("full")); got != "disk empty full link, lost+found, precious" {
		t.Errorf("the interrupted restores have changed the directories: %s", got)
	}
	if _, err := restoreDirectory(t.Context(), b, in("full"), false); !isUsage(err) {
		t.Errorf("restore into a non-empty directory: got %v, want a usage error", err)
	}
	for _, name := range []string{"disk", "link", "below/new", "full"} {
		old, err := restoreDirectory(t.Context(), b, in(name), true)
		if err != nil || (old != "") != (name == "full") {
			t.Errorf("restore into %s: old directory %q, error %v; want success, and an old directory only for full", name, old, err)
			continue
		}
		if got := strings.Replace(listDirectory(t, in(name)), "lost+found ", "", 1); got != "backup.json notes.a" {
			t.Errorf("after the restore, %s contains %q, want backup.json and notes.a", name, got)
		}
		if old != "" && listDirectory(t, old) != "precious" {
			t.Errorf("the old directory %s contains %q, want precious", old, listDirectory(t, old))
		}
	}
	if info, err := os.Lstat(in("link")); err != nil || info.Mode()&os.ModeSymlink == 0 {
		t.Errorf("Lstat of the link after the restore = %v, %v; want it to remain a link", info, err)
	}
	unlock, err := persist.Dir(running).Lock("notes.lock")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := restoreDirectory(t.Context(), b, running, true); !isUsage(err) || !strings.Contains(err.Error(), "open") {
		t.Errorf("restore into the directory of a running process: got %v, want a usage error about an open store", err)
	}
	if err := unlock(); err != nil {
		t.Error(err)
	}
}

// A directory that has only the file with the cluster members' addresses counts as empty, and a restore keeps that file.
func TestRestoreKeepsTheMembers(t *testing.T) {
	t.Parallel()
	b, _ := backUpOneStore(t)
	dir := filepath.Join(t.TempDir(), "data")
	members := filepath.Join(dir, addressbook.MembersFile)
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(members, []byte("addresses"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, replace := range []bool{false, true} {
		old, err := restoreDirectory(t.Context(), b, dir, replace)
		if got, _ := os.ReadFile(members); err != nil || (old != "") != replace || string(got) != "addresses" {
			t.Errorf("restore with replace=%t: old directory %q, error %v, members file %q; want the file unchanged, and an old directory only with replace", replace, old, err, got)
		}
	}
}

func isUsage(err error) bool {
	_, usage := errors.AsType[*cli.UsageError](err)
	return usage
}

// 'backup create' refuses invalid arguments with an error that names the cause, and leaves no file behind.
func TestCreateRejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "text")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ dir, file, url, want string }{
		{dir, file, "", "exists"},
		{file, dir, "", "is a directory"},
		{dir + "/none", dir + "/b", "", "does not exist"},
		{dir, dir + "/none/b", "", "there is no directory"},
		{dir, dir + "/b", "127.0.0.1:17402", "http://"},
		{"postgres://role@/db", dir + "/b", "", "instance, not the database"},
		{dir, dir + "/b", "postgres://role:hunter2@/db", "instance, not the database"},
		{dir, dir + "/b", "", "no running app or function host"},
	} {
		if err := createBackup(t.Context(), &cli.Streams{}, c.dir, c.file, c.url, nil); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("back up %q to %q with the URL %q: got %v, want an error with %q", c.dir, c.file, c.url, err, c.want)
		}
	}
	check := checkCommand(&cli.Streams{})
	if err := check.RunE(check, []string{"postgres://role:hunter2@/db"}); !isUsage(err) || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("check a database URL: got %v, want a usage error without the password", err)
	}
	if got := listDirectory(t, dir); got != "text" {
		t.Errorf("the directory contains %q, want no new file", got)
	}
}

// If two restores both find the directory empty, the second one fails and leaves the files of the first alone.
func TestTwoRestoresAtOnce(t *testing.T) {
	t.Parallel()
	b, _ := backUpOneStore(t)
	dir := t.TempDir()
	if err := unpackInto(t.Context(), b, dir); err != nil {
		t.Fatal(err)
	}
	if err := unpackInto(t.Context(), b, dir); !errors.Is(err, os.ErrExist) {
		t.Errorf("second restore: got %v, want ErrExist", err)
	}
	if got := listDirectory(t, dir); got != "backup.json notes.a" {
		t.Errorf("the directory contains %q, want the files of the first restore", got)
	}
}

// A restore refuses an invalid database target before it connects. The error names the cause and never shows the password.
func TestRestoreRejectsInvalidDatabaseTargets(t *testing.T) {
	t.Parallel()
	files, _ := backUpOneStore(t)
	database := &backup.Backup{Manifest: &backup.Manifest{App: "notes", Database: &backup.Database{}}}
	const url = "postgres://role:hunter2@db.invalid/notes"
	for _, c := range []struct {
		b       *backup.Backup
		to      string
		replace bool
		want    string
	}{
		{files, url, false, "into a directory"},
		{database, "host=db.invalid password=hunter2", false, "postgres://ROLE@HOST/DATABASE"},
		{database, url, true, "--replace is for directories"},
		{database, "postgres://role:hunter2%@db.invalid/notes", false, "URL cannot be read"},
	} {
		err := restoreDatabase(t.Context(), &cli.Streams{}, c.b, "b", c.to, c.replace)
		if !isUsage(err) || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("restore to %s: got %v, want a usage error with %q and without the password", c.to, err, c.want)
		}
	}
	for _, url := range []string{url, "postgres://db.invalid/notes?password=hunter2", "postgres://role:12/hunter2@db.invalid/notes"} {
		if got := redactDatabaseURL(url); strings.Contains(got, "hunter2") {
			t.Errorf("%s is shown as %s", url, got)
		}
	}
}
