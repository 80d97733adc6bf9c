package recovery

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

type noPeersDialer struct{}

func (noPeersDialer) Dial(context.Context, raftstore.ServerID, string) (net.Conn, error) {
	return nil, errors.New("there is nobody else")
}

// writeArchive is the disk of a server that was alone in its cluster, with these entries.
func (w *world) writeArchive(id api.ID, entries []state.Entry) (dir string) {
	w.t.Helper()
	return w.writeArchiveWith(w.secrets, 1, id, entries)
}

// writeArchiveWith writes such an archive for any epoch, with the given secrets.
func (w *world) writeArchiveWith(secrets *kds.Secrets, epoch uint64, id api.ID, entries []state.Entry) (dir string) {
	w.t.Helper()
	root, server := w.t.TempDir(), raftstore.ServerID(id)
	disk, err := file.Create(root, server)
	if err != nil {
		w.t.Fatal(err)
	}
	key, err := secrets.ArchiveKey(id)
	if err != nil {
		w.t.Fatal(err)
	}
	markKey, err := MarkKey(secrets, server)
	if err != nil {
		w.t.Fatal(err)
	}
	s, err := raftstore.Open(raftstore.Config{MarkKey: markKey, ID: server, Address: "h:1", ClusterID: w.id, Epoch: epoch, Machine: state.New(), Dialer: noPeersDialer{}, Archive: disk, ArchiveKey: key})
	if err != nil {
		w.t.Fatal(err)
	}
	defer s.Shutdown()
	if err := s.Genesis(); err != nil {
		w.t.Fatal(err)
	}
	for s.SafeRead(w.t.Context()) != nil {
		time.Sleep(time.Millisecond)
	}
	for _, e := range entries {
		if result, err := state.Commit[any](w.t.Context(), s.Propose, e); err != nil {
			w.t.Fatal(err)
		} else if err, bad := result.(error); bad {
			w.t.Fatalf("apply an entry: %v, want it accepted", err)
		}
	}
	return filepath.Join(root, server.String())
}

func cutTail(t *testing.T, dir string) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*.records"))
	if err != nil || len(names) == 0 {
		t.Fatalf("archive files = %v, %v, want at least one", names, err)
	}
	last := names[len(names)-1]
	info, err := os.Stat(last)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(last, info.Size()-100); err != nil {
		t.Fatal(err)
	}
}

// Recovers a cluster of one node. Shares decrypt the roots, the roots decrypt the archive, and the signed statement becomes an
// epoch. Too few shares or signatures are reported, and requested again.
func TestRun(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.servers = []api.ID{a}
	disk, other := w.writeArchive(a, w.epochEntries(1, 2)), t.TempDir()
	public, shares, err := kds.NewRecoveryKey(2, 3)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := wrapped.Write(other, w.secrets, public); err != nil {
		t.Fatal(err)
	}
	copied := filepath.Join(t.TempDir(), filepath.Base(disk))
	if err := os.CopyFS(copied, os.DirFS(disk)); err != nil {
		t.Fatal(err)
	}
	shorter := filepath.Join(t.TempDir(), filepath.Base(disk))
	if err := os.CopyFS(shorter, os.DirFS(disk)); err != nil {
		t.Fatal(err)
	}
	cutTail(t, shorter)
	c := w.newRecovery().Config
	var logged strings.Builder
	c.Log = slog.New(slog.NewTextHandler(&logged, nil))
	c.Archives, c.Records = []string{disk, copied, other, filepath.Join(other, self.String()), filepath.Join(other, b.String())}, file.Records
	c.Wrapped = []string{filepath.Join(other, "none"), filepath.Join(other, wrapped.FileOf(w.secrets))}
	asked := 0
	c.Shares = func(_ context.Context, refused error) ([]kds.Share, error) {
		if asked++; errors.Is(refused, ErrShares) != (asked == 2) {
			t.Errorf("asked for shares, %d: %v, want ErrShares in the second round only", asked, refused)
		}
		return shares[:asked], nil // one does not suffice
	}
	signed := 0
	c.Approve = func(_ context.Context, f *Findings, refused error) (*Approvals, error) {
		if signed++; errors.Is(refused, api.ErrApprovals) != (signed == 2) || signed > 2 {
			t.Errorf("asked for signatures, %d: %v, want two rounds, with ErrApprovals in the second", signed, refused)
			return nil, errors.New("the operators give up")
		}
		for i, say := range []string{"", "has no newer entries", "named after its server id", "the recovering node's own", "no such file"} {
			if h := f.Histories[i]; (h.Problem == "") != (say == "") || !strings.Contains(h.Problem, say) {
				t.Errorf("archive %d: %q, want %q", i, h.Problem, say)
			}
		}
		return w.signStatement(w.statementForNewest(f), w.operators[:signed]...), nil
	}
	e, err := Run(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	if e.Statement.Source.ServerID != a {
		t.Errorf("source = %s, want server a", e.Statement.Source.ServerID)
	}
	if e.Secrets.Generation() != 2 {
		t.Errorf("generation = %d, want 2", e.Secrets.Generation())
	}
	if e.Incarnation != 2 {
		t.Errorf("incarnation = %d, want 2", e.Incarnation)
	}
	if asked != 2 {
		t.Errorf("shares were requested %d times, want 2", asked)
	}
	if signed != 2 {
		t.Errorf("signatures were requested %d times, want 2", signed)
	}
	if !strings.Contains(logged.String(), "some wrapped roots could not be used") {
		t.Errorf("the log does not mention the missing file: %s", logged.String())
	}
	for _, dirs := range [][]string{{shorter, disk}, {disk, shorter}} {
		r := w.newRecovery()
		r.Archives, r.Records = dirs, file.Records
		r.inspectAll(t.Context(), nil)
		if r.archives[0].Path != disk || r.archives[0].Problem != "" || r.archives[1].Problem == "" {
			t.Errorf("of two copies the shorter one counts: %+v", r.archives[0])
		}
	}
	gone, cancel := context.WithCancel(t.Context())
	c.Approve = func(context.Context, *Findings, error) (*Approvals, error) { cancel(); return &Approvals{}, nil }
	asked = 1
	c.Shares = func(context.Context, error) ([]kds.Share, error) { return shares[:2], nil }
	if _, err := Run(gone, c); err == nil {
		t.Error("Run succeeded after its context was cancelled")
	}
}

// The recovery uses the newest set of roots that matches the history, and logs other matching sets that it abandons.
func TestRoots(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	next := func() *kds.Secrets {
		s, err := w.secrets.NextGeneration()
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	one, two := next(), next()
	var rs rootSets
	for _, s := range []*kds.Secrets{w.secrets, one, two, one} {
		rs.addOnce(s)
	}
	if len(rs) != 3 || rs[2] != w.secrets {
		t.Errorf("%d sets are held, the newest first %t, want 3 and true", len(rs), rs[2] == w.secrets)
	}
	h := w.archivedHistory(a, 1, 1, 1)
	if rs.checkHasRootsOf(h) != nil || rs.secretsFor(h) != one || rs.generationFor(h) != 2 {
		t.Errorf("the newest that fit: generation %d, %v, want the first set of generation 2", rs.generationFor(h), rs.checkHasRootsOf(h))
	}
	if none := (rootSets{}); none.checkHasRootsOf(h) != nil || none.secretsFor(h) != nil || none.generationFor(h) != 1 {
		t.Error("an empty list of roots must pass the check and use the history's generation, because a survivor supplies them later")
	}
	strange := rootSets{newWorld(t).secrets}
	if err := strange.checkHasRootsOf(h); !errors.Is(err, ErrRefused) || strange.secretsFor(h) != nil || strange.generationFor(h) != 0 {
		t.Errorf("another cluster's: %v, want ErrRefused and no secrets", err)
	}
	var logged strings.Builder
	rs.logAbandonedRoots(slog.New(slog.NewTextHandler(&logged, nil)), h.Outcome.Machine.View(), one)
	if text := logged.String(); !strings.Contains(text, wrapped.FileOf(two)) || strings.Contains(text, wrapped.FileOf(one)) || strings.Contains(text, wrapped.FileOf(w.secrets)) {
		t.Errorf("the log says %s, want only the abandoned set named", text)
	}
	if !slices.Equal(one.GenerationIDs()[:1], w.secrets.GenerationIDs()) {
		t.Error("the next generation changed the id of the first root")
	}
}
