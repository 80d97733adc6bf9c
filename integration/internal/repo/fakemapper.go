package repo

import (
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
)

// FakeMapperDir returns the folder with the stand-in for cryptsetup that needs no device mapper. Put it first on the PATH.
func FakeMapperDir() string { return harness.Checkout("internal/testing/fakemapper") }

// ClavigerWithFakeMapper returns the path of a claviger that can copy disks with that stand-in.
func ClavigerWithFakeMapper(t testing.TB) string {
	t.Helper()
	const flag = "-ldflags=-X=github.com/claviger/claviger/cmd/internal/guest.MapperDir=."
	return harness.Program{Package: "./cmd/claviger", Flags: []string{flag}}.Install(t, "claviger-fake-mapper")
}
