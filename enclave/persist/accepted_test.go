package persist_test

import (
	"context"
	"encoding/hex"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// wantRollbackDigest opens a store whose state is not the register's, and returns the digest that the refusal names.
func wantRollbackDigest(t *testing.T, o persist.Options) [32]byte {
	t.Helper()
	_, err := persist.Open(t.Context(), o)
	if !errors.Is(err, persist.ErrRolledBack) {
		t.Fatalf("Open: %v, want ErrRolledBack", err)
	}
	text := err.Error()
	digest, err := hex.DecodeString(text[strings.LastIndex(text, " ")+1:])
	if err != nil || len(digest) != 32 {
		t.Fatalf("%q does not name the state", text)
	}
	look := o
	look.Register, look.NoFreshnessUnsafe, look.ReadOnly = nil, true, true
	m := mustOpen(t, look)
	defer m.Close()
	if s, err := m.Stats(); err != nil || s.Digest != hex.EncodeToString(digest) {
		t.Fatalf("Stats: %+v, %v; the refusal names %x", s, err, digest)
	}
	return [32]byte(digest)
}

// acceptState accepts a state as approvers do: it stores the digest as the register's next version.
func acceptState(t *testing.T, r persist.Register, state [32]byte) {
	t.Helper()
	n, _, err := r.Read(t.Context())
	if err := errors.Join(err, r.Swap(t.Context(), n+1, state)); err != nil {
		t.Fatal(err)
	}
}

// A backup opens once its state is accepted, and no other copy does: neither an earlier or later state of the abandoned
// history, nor the backup itself a second time.
func TestAcceptedBackup(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*testing.T, *persisttest.Files, *persisttest.Register){
		"this release": func(t *testing.T, files *persisttest.Files, r *persisttest.Register) {
			mustCreate(t, freshOptions(t, files, r)).Close()
		},
		"first release": func(t *testing.T, files *persisttest.Files, r *persisttest.Register) { writeV1Store(t, files, r) },
	} {
		files, register := persisttest.NewFiles(), new(persisttest.Register)
		start(t, files, register)
		backup := files.Clone()
		var others []*persisttest.Files
		for _, v := range []string{"1", "2", "3"} {
			m := mustOpen(t, freshOptions(t, files, register))
			mustPut(t, m, "a", v)
			m.Close()
			others = append(others, files.Clone())
		}
		acceptState(t, register, wantRollbackDigest(t, freshOptions(t, backup.Clone(), register)))
		for _, other := range others {
			wantRollbackDigest(t, freshOptions(t, other.Clone(), register))
		}
		files = backup.Clone()
		m := mustOpen(t, freshOptions(t, files, register))
		if got := readContents(t, m); strings.Contains(got, "a=") {
			t.Errorf("%s: the backup has %.80q", name, got)
		}
		if s, err := m.Stats(); err != nil || s.AcceptedFrom == 0 || s.AcceptedFrom > s.Registered-4 {
			t.Errorf("%s: three commits and an acceptance after the backup: %+v, %v", name, s, err)
		}
		register.Refuse = 2 // the swap and its retry fail, as if the machine had stopped after the disk write
		if err := putEntries(t.Context(), m, "a", "4"); !errors.Is(err, persist.ErrFailed) {
			t.Errorf("%s: a write that the register refuses = %v, want ErrFailed", name, err)
		}
		m.Close()
		m = mustOpen(t, freshOptions(t, files, register))
		mustPut(t, m, "b", "5")
		if got := readContents(t, m); !strings.HasSuffix(got, "a=4 b=5") {
			t.Errorf("%s: contents = %.80q, want them to end in a=4 b=5", name, got)
		}
		s, err := m.Stats()
		if n, _, rerr := register.Read(t.Context()); err != nil || rerr != nil || s.Registered != n {
			t.Errorf("%s: %+v beside version %d of the register", name, s, n)
		}
		m.Close()
		for _, other := range append(others, backup) {
			wantRollbackDigest(t, freshOptions(t, other, register))
		}
		mustOpen(t, freshOptions(t, files, register)).Close()
	}
}

// A store that had no register, or ran without its register, opens with one only after its state is accepted.
func TestAcceptedWithoutARegister(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]persist.Options{
		"files": unsafeOptions(t, persisttest.NewFiles()),
		"table": {Table: new(persisttest.Table), Name: "store", Key: testKey(t, 'k'), NoFreshnessUnsafe: true},
	} {
		buildClosedStore(t, o)
		for _, used := range []uint64{0, 2} { // the register's version before the store adopts it
			register := new(persisttest.Register)
			for v := range used {
				if err := register.Swap(t.Context(), v+1, [32]byte{1}); err != nil {
					t.Fatal(err)
				}
			}
			o.Register, o.NoFreshnessUnsafe, o.AdoptRegister = register, false, used > 0
			acceptState(t, register, wantRollbackDigest(t, o))
			m := mustOpen(t, o)
			mustPut(t, m, "a", "4")
			m.Close()
			if n, _, err := register.Read(t.Context()); n != used+2 || err != nil {
				t.Errorf("%s: the register is at version %d, %v", name, n, err)
			}
			mustOpen(t, o).Close()
		}
	}
}

// restorableTable is a table that can be put back to an earlier version.
type restorableTable struct {
	persist.Table
	commits []*persist.Commit
}

func (r *restorableTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	err := r.Table.Commit(ctx, store, c)
	if err == nil {
		r.commits = append(r.commits, c)
	}
	return err
}

func (r *restorableTable) restoreVersion(t *testing.T, version int) {
	t.Helper()
	r.Table = new(persisttest.Table)
	for _, c := range r.commits[:version] {
		if err := r.Table.Commit(t.Context(), "store", c); err != nil {
			t.Fatal(err)
		}
	}
	r.commits = r.commits[:version]
}

// Several hosts continue with a restored database once its state is accepted. That includes a host that has been idle since the backup, and so
// has not seen the register advance. The same backup cannot be restored again without a new acceptance.
func TestAcceptedBackupOfATable(t *testing.T) {
	t.Parallel()
	table, register := &restorableTable{Table: new(persisttest.Table)}, new(persisttest.Register)
	a := mustCreate(t, tableOptions(t, table, register))
	mustPut(t, a, "a", "1")
	idle := mustOpen(t, tableOptions(t, table, register))
	mustPut(t, a, "a", "2", "lost", "")
	mustPut(t, a, "a", "3")
	table.restoreVersion(t, 2)
	state := wantRollbackDigest(t, tableOptions(t, table, register))
	if err := putEntries(t.Context(), idle, "a", "4"); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("before it is accepted: %v, want ErrRolledBack", err)
	}
	acceptState(t, register, state)
	if err := putEntries(t.Context(), a, "a", "4"); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("a host that has seen more: %v, want ErrRolledBack", err)
	}
	mustPut(t, idle, "idle", "4")
	b := mustOpen(t, tableOptions(t, table, register))
	mustPut(t, b, "b", "5")
	mustPut(t, idle, "idle", "6")
	for _, m := range []*persist.Map{a, b, idle} { // the store is now ahead of the version that a has seen
		if got := readContents(t, m); got != "a=1 b=5 idle=6" {
			t.Errorf("contents = %q, want exactly the commits that took effect", got)
		}
	}
	table.restoreVersion(t, 2)
	wantRollbackDigest(t, tableOptions(t, table, register))
}
