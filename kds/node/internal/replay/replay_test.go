package replay

import (
	"crypto/ed25519"
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

var (
	server = raftstore.ServerID{1}
	other  = raftstore.ServerID{2}
)

func genesisEntry(t *testing.T) (*state.Genesis, api.ID) {
	t.Helper()
	identity := ed25519.NewKeyFromSeed(make([]byte, 32)).Public().(ed25519.PublicKey)
	manifest, err := (&api.Manifest{Version: api.ManifestVersion, Name: "test", Root: api.RootOfTrust{ID: [32]byte{1}}, NodePolicy: []string{"C:aa"},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{identity}}, Nonce: [32]byte{1}}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	id, err := api.ClusterID(manifest, identity)
	if err != nil {
		t.Fatal(err)
	}
	return &state.Genesis{Level: state.KnownLevel(), Manifest: manifest, IdentityKey: identity, Epoch: 1, Generation: 1}, id
}

// logOf is a log that begins with a configuration of one server; commands follow, with a leader's empty entry after the first.
func logOf(t *testing.T, epoch uint64, commands ...[]byte) *history.History {
	t.Helper()
	h := &history.History{Chain: raftstore.Chain{Epoch: epoch, Server: server}}
	add := func(kind uint8, data []byte) {
		h.Entries = append(h.Entries, history.Entry{Index: uint64(len(h.Entries) + 1), Term: 1, Type: kind, Data: data})
	}
	add(history.Configuration, raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(server.String()), Address: raft.ServerAddress(server.String() + "@h:1")}}}))
	for i, c := range commands {
		add(history.Command, c)
		if i == 0 {
			add(1, nil)
		}
	}
	return h
}

func mustEncode(t *testing.T, e state.Entry) []byte {
	t.Helper()
	raw, err := state.Encode(e)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func TestOutcome(t *testing.T) {
	t.Parallel()
	g, id := genesisEntry(t)
	first, second := mustEncode(t, g), mustEncode(t, &state.CommitRoots{Epoch: 1, IDs: [][32]byte{{7}}})
	o, err := Of(logOf(t, 1, first, second), id)
	if err != nil {
		t.Fatal(err)
	}
	if o.Source.Epoch != 1 {
		t.Errorf("replayed epoch = %d, want 1", o.Source.Epoch)
	}
	if o.Source.ServerID != api.ID(server) {
		t.Errorf("replayed server = %s, want %s", o.Source.ServerID, server)
	}
	if o.Source.Applied != 4 {
		t.Errorf("applied index = %d, want 4", o.Source.Applied)
	}
	if o.Source.Term != 1 {
		t.Errorf("last term = %d, want 1", o.Source.Term)
	}
	if !o.Has(server) {
		t.Error("the replayed configuration lacks its own server")
	}
	if o.Has(other) {
		t.Error("the replayed configuration has a server that was never added")
	}
	chain := raftstore.ExtendChain([32]byte{}, 2, 1, first)
	for index, want := range map[uint64][32]byte{1: {}, 2: chain, 3: chain, 4: o.Source.Chain, 9: o.Source.Chain} {
		if got, known := o.ChainAt(index); got != want || !known {
			t.Errorf("up to entry %d: %x, known %t, want %x", index, got[:4], known, want[:4])
		}
	}
}

// The running hash is unknown for entries before a snapshot.
func TestChainBehindASnapshot(t *testing.T) {
	t.Parallel()
	o := &Outcome{runningHashes: []chainPoint{{5, [32]byte{5}}, {7, [32]byte{7}}}}
	for index, want := range map[uint64]byte{4: 0, 5: 5, 6: 5, 7: 7, 8: 7} {
		if got, known := o.ChainAt(index); got != [32]byte{want} || known != (want != 0) {
			t.Errorf("up to entry %d: %d, known %t, want %d (0 means unknown)", index, got[0], known, want)
		}
	}
}

func TestUnusableLogsAreRefused(t *testing.T) {
	t.Parallel()
	g, id := genesisEntry(t)
	first := mustEncode(t, g)
	for name, x := range map[string]struct {
		h      *history.History
		id     api.ID
		unread bool
	}{
		"another cluster":               {h: logOf(t, 1, first), id: api.ID{1}},
		"another epoch":                 {h: logOf(t, 2, first), id: id},
		"no cluster":                    {h: logOf(t, 1), id: id},
		"an unknown kind of entry":      {h: logOf(t, 1, first, []byte{0xff}), id: id, unread: true},
		"a log that has lost its start": {h: &history.History{Entries: logOf(t, 1, first).Entries[1:]}, id: id, unread: true},
	} {
		if o, err := Of(x.h, x.id); err == nil || o != nil || errors.Is(err, ErrUnread) != x.unread {
			t.Errorf("%s: %v, want an error that is ErrUnread: %t", name, err, x.unread)
		}
	}
}
