package files_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/clonetest"
)

// The value n is stored three times: as the contents of the file "value", as the size of "size", and as the only name in "names".
func storeValue(fsys *files.FS, value string) error {
	n, _ := strconv.Atoi(value)
	err := errors.Join(
		fsys.RemoveAll("names"), fsys.MkdirAll("names/"+value, 0o700),
		withFile(fsys, "size", func(f *files.File) error { return f.Truncate(int64(n)) }),
		withFile(fsys, "value", func(f *files.File) error {
			_, err := f.WriteString(value)
			return err
		}))
	if err != nil {
		return err
	}
	return fsys.Sync()
}

func withFile(fsys *files.FS, name string, use func(*files.File) error) error {
	f, err := fsys.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(use(f), f.Close())
}

// waysToRead get the file system, and a handle of "value" that was opened at the start.
var waysToRead = map[string]func(fsys *files.FS, open *files.File) (string, error){
	"ReadFile": func(fsys *files.FS, _ *files.File) (string, error) {
		value, err := fsys.ReadFile("value")
		return string(value), err
	},
	"open handle": func(_ *files.FS, open *files.File) (string, error) {
		value := make([]byte, 8)
		n, err := open.ReadAt(value, 0)
		if n == 0 {
			return "", err
		}
		return string(value[:n]), nil
	},
	"Stat": func(fsys *files.FS, _ *files.File) (string, error) {
		info, err := fsys.Stat("size")
		if err != nil {
			return "", err
		}
		return fmt.Sprint(info.Size()), nil
	},
	"ReadDir": func(fsys *files.FS, _ *files.File) (string, error) {
		entries, err := fsys.ReadDir("names")
		if err != nil {
			return "", err
		}
		return entries[0].Name(), nil
	},
}

func TestNoAnswerFromAnOutdatedCopy(t *testing.T) {
	t.Parallel()
	for name, way := range waysToRead {
		t.Run(name, func(t *testing.T) {
			clonetest.Run(t, func(t *testing.T, machine *clonetest.Machine) clonetest.Process {
				m, err := machine.OpenMap(t.Context(), "files")
				mustSucceed(t, err)
				fsys := openFS(t, m, noAutoCommit)
				open, err := fsys.OpenFile("value", os.O_RDONLY|os.O_CREATE, 0o600)
				mustSucceed(t, err)
				return clonetest.Process{
					Write: func(value string) error { return storeValue(fsys, value) },
					Read:  func() (string, error) { return way(fsys, open) },
					Stop:  func() { fsys.Close(); m.Close() },
				}
			})
		})
	}
}

// Errors and changes without an effect reveal the state too, and so does a transaction of the ledger.
func TestOutdatedFileSystemRevealsNothing(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(fsys *files.FS, ledger *persist.Map) error{
		"open":           func(fsys *files.FS, _ *persist.Map) error { _, err := fsys.Open("dir"); return err },
		"open, missing":  func(fsys *files.FS, _ *persist.Map) error { _, err := fsys.Open("new"); return err },
		"remove missing": func(fsys *files.FS, _ *persist.Map) error { return fsys.RemoveAll("new") },
		"make existing":  func(fsys *files.FS, _ *persist.Map) error { return fsys.MkdirAll("dir", 0o700) },
		"join": func(fsys *files.FS, ledger *persist.Map) error {
			return ledger.Update(t.Context(), func(tx *persist.Tx) error { _, err := fsys.In(tx); return err })
		},
	} {
		disk, ledger := persisttest.NewFiles(), newMap(t)
		o := storeOptions(t, disk)
		o.Register, o.NoFreshnessUnsafe = new(persisttest.Register), false
		outdated := openInNewProcess(t, o, ledger)
		mustSucceed(t, outdated.Mkdir("dir", 0o700), outdated.Sync())
		o.Files = disk.Clone()
		newest := openInNewProcess(t, o, ledger)
		mustSucceed(t, newest.Rename("dir", "new"), newest.Sync())
		if err := use(outdated, ledger); !errors.Is(err, persist.ErrConflict) {
			t.Errorf("%s: %v, want ErrConflict", name, err)
		}
	}
}

func openInNewProcess(t *testing.T, o persist.Options, ledger *persist.Map) *files.FS {
	t.Helper()
	m, err := persist.OpenOrCreate(t.Context(), o)
	mustSucceed(t, err)
	options := noAutoCommit
	options.Ledger = files.Ledger{Key: []byte("files"), Map: func(context.Context) (*persist.Map, error) { return ledger, nil }}
	fsys := openFS(t, m, options)
	t.Cleanup(func() { fsys.Close(); m.Close() })
	return fsys
}

// In a database, the Map follows another host's commit, but the size of an open file does not.
func TestNoReadAfterAnotherHostHasTakenTheFiles(t *testing.T) {
	t.Parallel()
	o := storeOptions(t, nil)
	o.Table = new(persisttest.Table)
	first := openInNewProcess(t, o, nil)
	mustSucceed(t, first.WriteFile("f", []byte("old"), 0o600), first.Sync())
	open, err := first.Open("f")
	mustSucceed(t, err)
	second := openInNewProcess(t, o, nil)
	mustSucceed(t, second.WriteFile("f", []byte("longer"), 0o600), second.Sync())
	if _, err := open.Stat(); !errors.Is(err, files.ErrTaken) {
		t.Errorf("Stat = %v, want ErrTaken", err)
	}
}
