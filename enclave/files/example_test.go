package files_test

import (
	"context"
	"fmt"
	"io/fs"
	"log"
	"os"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

// A program keeps a log and a directory of reports in an encrypted map, and finds
// them when it starts again.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	key, err := secret.Random(32) // in an enclave it comes from the key service
	if err != nil {
		log.Fatal(err)
	}
	store := persist.Options{Files: persist.Dir(dir), Name: "app", Key: key, NoFreshnessUnsafe: true}

	m, err := persist.Create(ctx, store)
	if err != nil {
		log.Fatal(err)
	}
	if err := writeLogAndReport(ctx, m); err != nil {
		log.Fatal(err)
	}
	if err := m.Close(); err != nil {
		log.Fatal(err)
	}

	if m, err = persist.Open(ctx, store); err != nil {
		log.Fatal(err)
	}
	defer m.Close()
	fsys, err := files.Open(ctx, m, files.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer fsys.Close()
	err = fs.WalkDir(fsys, ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			var b []byte
			b, err = fsys.ReadFile(path)
			fmt.Printf("%s: %q\n", path, b)
		}
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// log: "started\nstopped\n"
	// reports/may: "41 orders"
}

func writeLogAndReport(ctx context.Context, m *persist.Map) error {
	fsys, err := files.Open(ctx, m, files.Options{})
	if err != nil {
		return err
	}
	defer fsys.Close()
	journal, err := fsys.OpenFile("log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer journal.Close()
	if _, err := journal.WriteString("started\n"); err != nil {
		return err
	}
	if err := fsys.Mkdir("reports", 0o700); err != nil {
		return err
	}
	if err := fsys.WriteFile("reports/may", []byte("41 orders"), 0o600); err != nil {
		return err
	}
	if _, err := journal.WriteString("stopped\n"); err != nil {
		return err
	}
	return journal.Sync() // all of it, not only the log
}
