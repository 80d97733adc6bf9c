// Package replay rebuilds the state from a server's whole log.
package replay

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

// ErrUnread means that a log was decrypted, but this build cannot replay it.
var ErrUnread = errors.New("its records cannot be replayed")

// Outcome is the result of a replay.
type Outcome struct {
	Machine       *state.Heads       // the state, with the heads that its transparency log has had during the replay
	Servers       []raftstore.Member // of the last configuration
	Source        api.RecoverySource // identifies this history in a recovery statement
	runningHashes []chainPoint       // sorted by index
}

// chainPoint is the running hash of a log after the entry at index.
type chainPoint struct {
	index uint64
	hash  [32]byte
}

// Of replays the log of a server of a cluster.
func Of(h *history.History, clusterID api.ID) (*Outcome, error) {
	machine := state.NewHeads()
	replayed, err := h.Replay(machine)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnread, err)
	}
	v := machine.View()
	if v.ClusterID.IsZero() {
		return nil, errors.New("there is no bootstrapped cluster in it")
	}
	if v.ClusterID != clusterID || v.Epoch != h.Chain.Epoch {
		return nil, errors.New("the state in it belongs to another cluster or epoch than its records")
	}
	raw, err := Snapshot(machine.Machine)
	if err != nil {
		return nil, err
	}
	servers, _, err := h.Servers()
	if err != nil {
		return nil, err
	}
	source := api.RecoverySource{
		Epoch:       h.Chain.Epoch,
		ServerID:    api.ID(h.Chain.Server),
		Applied:     v.Applied,
		Term:        replayed.Term,
		Chain:       replayed.Chain,
		StateSHA256: sha256.Sum256(raw),
		LogSize:     v.Log.Size,
		LogRoot:     v.Log.Root,
		NodePolicy:  v.NodePolicy,
	}
	return &Outcome{Machine: machine, Servers: servers, Source: source, runningHashes: runningHashesOf(h)}, nil
}

// Has reports whether a server is in the last configuration.
func (o *Outcome) Has(id raftstore.ServerID) bool {
	return slices.ContainsFunc(o.Servers, func(m raftstore.Member) bool { return m.ID == id })
}

// ChainAt returns the running hash after the entry at index. known is false for an index before the snapshot.
func (o *Outcome) ChainAt(index uint64) (hash [32]byte, known bool) {
	i, exact := slices.BinarySearchFunc(o.runningHashes, index, func(p chainPoint, i uint64) int { return cmp.Compare(p.index, i) })
	if !exact {
		i-- // only commands change the hash, so the point before index applies
	}
	if i < 0 {
		return [32]byte{}, false
	}
	return o.runningHashes[i].hash, true
}

// runningHashesOf returns the hash in the snapshot's header, and the hash after every later command.
func runningHashesOf(h *history.History) []chainPoint {
	var at chainPoint
	var points []chainPoint
	if h.Snapshot != nil {
		applied, hash, err := raftstore.ParseSnapshotHeader(h.Snapshot.Data)
		if err != nil {
			return nil // cannot happen, because Replay refuses such a snapshot
		}
		at = chainPoint{applied, hash}
	}
	points = append(points, at)
	for _, e := range h.Entries {
		if e.Type != history.Command || e.Index <= at.index {
			continue
		}
		at = chainPoint{e.Index, raftstore.ExtendChain(at.hash, e.Index, e.Term, e.Data)}
		points = append(points, at)
	}
	return points
}

// Snapshot returns the bytes of a state machine's snapshot.
func Snapshot(m *state.Machine) ([]byte, error) {
	w, err := m.Snapshot()
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	if _, err := w.WriteTo(&b); err != nil {
		return nil, fmt.Errorf("node: snapshot of the state: %w", err)
	}
	return b.Bytes(), nil
}
