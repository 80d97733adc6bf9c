package files_test

import (
	"hash/crc64"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

func storeOptions(t testing.TB, f persist.Files) persist.Options {
	t.Helper()
	k, err := secret.New([]byte(strings.Repeat("k", 32)))
	if err != nil {
		t.Fatal(err)
	}
	return persist.Options{Files: f, Name: "store", Key: k, NoFreshnessUnsafe: true}
}

func newMap(t testing.TB) *persist.Map {
	t.Helper()
	m, err := persist.Create(t.Context(), storeOptions(t, persisttest.NewFiles()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

// noAutoCommit commits nothing by itself.
var noAutoCommit = files.Options{Delay: time.Hour}

func openFS(t testing.TB, m *persist.Map, o files.Options) *files.FS {
	t.Helper()
	f, err := files.Open(t.Context(), m, o)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func newFS(t testing.TB) *files.FS {
	t.Helper()
	f := openFS(t, newMap(t), noAutoCommit)
	t.Cleanup(func() { f.Close() })
	return f
}

func mustSucceed(t testing.TB, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

var crcTable = crc64.MakeTable(crc64.ECMA)

func checksumOf(b []byte) uint64 { return crc64.Checksum(b, crcTable) }
