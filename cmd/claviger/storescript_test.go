package main

import (
	"context"
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

// makeStore KEY PATH makes a store with some entries under a derived key, as an enclave does.
func makeStore(ts *testscript.TestScript, _ bool, args []string) {
	raw, err := hex.DecodeString(readDerived(ts, args[0]).Key)
	ts.Check(err)
	key, err := secret.New(raw)
	ts.Check(err)
	dir := filepath.Dir(ts.MkAbs(args[1]))
	ts.Check(os.MkdirAll(dir, 0o700))
	m, err := persist.Create(context.Background(), persist.Options{
		Files: persist.Dir(dir), Name: strings.TrimSuffix(filepath.Base(args[1]), ".a"), Key: key, NoFreshnessUnsafe: true,
	})
	ts.Check(err)
	ts.Check(m.Update(context.Background(), func(tx *persist.Tx) error {
		for key, value := range map[string]string{"order/1": "東京 \"x\" \x1b[2J", "order/2": "\xff\x00", "other": strings.Repeat("x", 9000)} {
			if err := tx.Put([]byte(key), []byte(value)); err != nil {
				return err
			}
		}
		return nil
	}))
	ts.Check(m.Close())
}

// damageStore PATH changes a byte in each page of a store but its header and heads.
func damageStore(ts *testscript.TestScript, _ bool, args []string) {
	raw, err := os.ReadFile(ts.MkAbs(args[0]))
	ts.Check(err)
	for at := 4 * 4096; at < len(raw); at += 4096 {
		raw[at] ^= 1
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), raw, 0o600))
}
