package persist_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// FuzzOpen opens whatever a host gives for a store's files. It is refused with a typed error, or has what was written.
func FuzzOpen(f *testing.F) {
	files := persisttest.NewFiles()
	m, err := persist.Create(f.Context(), unsafeOptions(f, files))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(files.Bytes("store.a"), []byte{})
	if err := put(f.Context(), m, "a", "1"); err != nil {
		f.Fatal(err)
	}
	f.Add(files.Bytes("store.a"), files.Bytes("store.a"))
	if err := errors.Join(put(f.Context(), m, "a", "2"), m.Close()); err != nil {
		f.Fatal(err)
	}
	f.Add(files.Bytes("store.a"), []byte(nil))
	f.Add(files.Bytes("store.a")[:3*page], []byte(nil))
	f.Add([]byte("CLVPRST1"), []byte("CLVPRST2"))
	old := persisttest.NewFiles()
	released(f, old, new(persisttest.Register))
	written := []string{"", "a=1", "a=2"}
	for n := 3; n <= releasedCommits; n++ { // without a register, a file that lacks its end is an earlier state
		written = append(written, releasedAfter(n))
	}
	f.Add(old.Bytes("store.b")[:len(old.Bytes("store.b"))-1], []byte{})
	f.Add(old.Bytes("store.a"), old.Bytes("store.b"))
	f.Add(old.Bytes("store.b"), []byte{})
	f.Fuzz(func(t *testing.T, a, b []byte) {
		files := persisttest.NewFiles()
		files.Set("store.a", a)
		files.Set("store.b", b)
		m, err := persist.Open(t.Context(), unsafeOptions(t, files))
		if err != nil {
			if !slices.ContainsFunc(persisttest.Typed, func(typed error) bool { return errors.Is(err, typed) }) {
				t.Fatalf("an error without a type: %v", err)
			}
			return
		}
		defer m.Close()
		if got := contents(t, m); !slices.Contains(written, got) {
			t.Fatalf("%.80q", got)
		}
		mustPut(t, m, "more", "")
	})
}
