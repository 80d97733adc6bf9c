// Package raftstoretest is not part of the supported API, and can change in any release.
//
// It runs clusters of stores in tests outside of package raftstore: a [Net] connects them, and they apply entries to a
// [List].
package raftstoretest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/raftstore"
)

// List is a state machine that keeps every entry in order. The entry "panic" makes it panic.
type List struct {
	mu      sync.Mutex
	entries []string
}

// Apply returns the number of entries.
func (l *List) Apply(_ uint64, entry []byte) any {
	if string(entry) == "panic" {
		panic("a poisoned entry")
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, string(entry))
	return len(l.entries)
}

// All returns the entries.
func (l *List) All() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries)
}

// Has reports whether the list has all these entries in this order, whatever lies between them.
func (l *List) Has(want []string) bool {
	for _, e := range l.All() {
		if len(want) > 0 && e == want[0] {
			want = want[1:]
		}
	}
	return len(want) == 0
}

// Snapshot returns the entries in JSON.
func (l *List) Snapshot() (io.WriterTo, error) {
	b, err := json.Marshal(l.All())
	return bytes.NewReader(b), err
}

// Restore replaces the entries.
func (l *List) Restore(r io.Reader) error {
	var entries []string
	if err := json.NewDecoder(r).Decode(&entries); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = entries
	return nil
}

// Net connects stores by pipes. It plays the authenticated channel. The zero value has no stores.
type Net struct {
	mu     sync.Mutex
	stores map[raftstore.ServerID]*raftstore.Store
	cut    map[raftstore.ServerID]bool
	pipes  faulttest.Pipes[raftstore.ServerID]
}

type dialer struct {
	net  *Net
	self raftstore.ServerID
}

func (d dialer) Dial(_ context.Context, id raftstore.ServerID, _ string) (net.Conn, error) {
	d.net.mu.Lock()
	defer d.net.mu.Unlock()
	s := d.net.stores[id]
	if s == nil || d.net.cut[id] || d.net.cut[d.self] {
		return nil, errors.New("connection refused")
	}
	near, far := d.net.pipes.Dial(d.self, id)
	go s.Serve(far, d.self)
	return near, nil
}

// Open opens a store that talks to the others on the network, until the test ends.
func (n *Net) Open(t testing.TB, c raftstore.Config) *raftstore.Store {
	t.Helper()
	c.Dialer = dialer{n, c.ID}
	s, err := raftstore.Open(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Shutdown() })
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stores == nil {
		n.stores, n.cut = map[raftstore.ServerID]*raftstore.Store{}, map[raftstore.ServerID]bool{}
	}
	n.stores[c.ID] = s
	return s
}

// Isolate cuts a server off.
func (n *Net) Isolate(id raftstore.ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[id] = true
	n.pipes.Cut(func(from, to raftstore.ServerID) bool { return from == id || to == id })
}

// Store is a *raftstore.Store, or a type that embeds one.
type Store interface {
	IsLeader() bool
	Members() ([]raftstore.Member, uint64)
	AppliedIndex() uint64
	Propose(ctx context.Context, entry []byte) (uint64, any, error)
	AddNonvoter(ctx context.Context, id raftstore.ServerID, address string, previous uint64) (uint64, error)
	AddVoter(ctx context.Context, id raftstore.ServerID, address string, previous uint64) (uint64, error)
}

// Eventually waits until f returns true. Its timeout only ends a test that hangs.
func Eventually(t testing.TB, what string, f func() bool) {
	t.Helper()
	faulttest.Within(t, 2*time.Minute, what, f)
}

// Genesis bootstraps a cluster of one server, and waits until that server is the leader.
func Genesis(t testing.TB, s *raftstore.Store) {
	t.Helper()
	if err := s.Genesis(); err != nil {
		t.Fatal(err)
	}
	Eventually(t, "the first server leads", func() bool { return s.SafeRead(t.Context()) == nil })
}

// Leader waits until one of the stores is the leader, and returns it.
func Leader[S Store](t testing.TB, among []S) (leader S) {
	t.Helper()
	Eventually(t, "somebody leads", func() bool {
		at := slices.IndexFunc(among, S.IsLeader)
		if at >= 0 {
			leader = among[at]
		}
		return at >= 0
	})
	return leader
}

// Join makes a new server a voter. It finds the leader again for each step, because the leader can change on a busy machine.
func Join[S Store](t testing.TB, among []S, joiner S, id raftstore.ServerID, address string) {
	t.Helper()
	Eventually(t, "the new server votes", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		leader := Leader(t, among)
		list, index := leader.Members()
		at := slices.IndexFunc(list, func(m raftstore.Member) bool { return m.ID == id })
		switch {
		case at < 0:
			_, _ = leader.AddNonvoter(ctx, id, address, index) // the next check of the members shows whether it worked
		case !list[at].Voter && joiner.AppliedIndex() >= index:
			_, _ = leader.AddVoter(ctx, id, address, index)
		}
		return at >= 0 && list[at].Voter
	})
}

// Propose proposes an entry to the stores that act as leader, and returns the one that acknowledged it. If none did, the outcome
// may be unknown.
func Propose[S Store](t testing.TB, among []S, entry string) (leader S, acknowledged bool) {
	for _, s := range among {
		if !s.IsLeader() {
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		_, _, err := s.Propose(ctx, []byte(entry))
		cancel()
		if err == nil {
			return s, true
		}
	}
	return leader, false
}
