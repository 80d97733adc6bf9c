//go:build linux

package guest

import (
	"context"
	"fmt"
	"sync"

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// ownMoves tracks the key records that may still be updated because this command has moved their key name to another version. A
// command can request several keys with the same name, each with its own record. The first of them moves the name for all.
type ownMoves struct {
	mu      sync.Mutex
	records map[string]bool // by path
}

func (m *ownMoves) add(records []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.records == nil {
		m.records = map[string]bool{}
	}
	for _, path := range records {
		m.records[path] = true
	}
}

func (m *ownMoves) has(path string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.records[path]
}

// remove forgets a record once it has been written. If an older copy of the record is restored later, it must not be updated.
func (m *ownMoves) remove(path string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.records, path)
}

// keepAtStart applies the setting keep= of the key kept, which moves the key name n to kept.version. The record r, at recordPath,
// belongs to the key that is being requested. That is either kept itself or another key with the same name.
//
// A setting can linger in units and in old images. So it must not undo a later move, and it changes the version in a record only
// during the start that moves the name. After that start, a record with another version belongs to restored data, or to a replica
// that has its own data.
func (k *session) keepAtStart(ctx context.Context, n *workloadkeys.Name, kept *keySpec, r *workloadkeys.Record, recordPath string) error {
	if r.Version.Counter > 0 && r.Version != kept.version {
		couldReencrypt := r.HasReceived(kept.version) && r.Version.Counter <= kept.version.Counter
		movedEarlier := n.Version() == kept.version || r.MissedMove(n.View())
		if !couldReencrypt || (movedEarlier && !k.moves.has(recordPath)) {
			r.Report(ctx, n)
			return fmt.Errorf(
				"%w: its key record needs version %s, and the setting is keep=%s. Either the data was restored from a backup, or it was re-encrypted "+
					"and another replica has moved the name first. Only if all the data opens with the new version on a copy, remove the record's file and start again. "+
					"For both cases, see \"A record that keep= refuses\" in docs/reference/key-versions.md",
				workloadkeys.ErrConflict, workloadkeys.VersionText(r.Version), workloadkeys.VersionText(kept.version))
		}
	}
	if n.MovedPast(kept.version) {
		return fmt.Errorf("its data has moved to version %s, so keep=%s is out of date: remove that setting. version=%[2]s gives the old key, "+
			"and 'claviger run-key keep' moves the name back", workloadkeys.VersionText(n.Version()), workloadkeys.VersionText(kept.version))
	}

	before := n.Version()
	err := keepVersion(ctx, n, kept)
	if n.Version() != before {
		k.moves.add(kept.recordsOfName)
	}
	if err != nil {
		return err
	}
	r.Follow(n.View())
	return nil
}

// keepVersion pins a key name to w.version, which is the version that its data now uses. It does nothing if the cluster cannot record
// pins.
func keepVersion(ctx context.Context, n *workloadkeys.Name, w *keySpec) error {
	if !n.Recorded() {
		return nil
	}
	if w.stillNumbered {
		return n.Keep(ctx, w.version)
	}
	return n.Moved(ctx, w.version)
}
