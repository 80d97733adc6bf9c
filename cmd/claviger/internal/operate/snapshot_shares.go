package operate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/snapshot"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// errNoShares ends the message about a snapshot that has too few shares.
var errNoShares = errors.New("a restore from it needs the operators' own copies of their shares")

// renewalTimeout is how long a snapshot waits for a node to write the shares of a new recovery key.
const renewalTimeout = 15 * time.Second

// awaitNewShares waits until a node lists the shares of the newest recovery key. A change of operators can renew that key, and
// for some seconds afterwards the node still lists the files of the earlier one.
func awaitNewShares(ctx context.Context, m *machine, view *clusterstatus.View) error {
	renewal, err := lastRenewal(view.PolicySigned)
	if err != nil || renewal == 0 {
		return err
	}
	isNewShare := func(f manageapi.Hashed) bool { return snapshot.RenewalOf(f.Name) >= renewal }
	return pollFor(ctx, renewalTimeout, func() error {
		var list manageapi.Snapshot
		if err := m.remote.Call(ctx, manageapi.SnapshotPath, nil, &list); err != nil {
			return err
		}
		if !slices.ContainsFunc(list.Files, isNewShare) {
			return errNoRoots // its text covers this case: the node is still making the new recovery key
		}
		return nil
	})
}

// lastRenewal returns the sequence number of the last statement that has asked for a new recovery key, or 0. The argument
// is a verified api.Cluster.PolicySigned: the proof of the node policy, which includes every change of operators.
func lastRenewal(signed []byte) (sequence uint64, err error) {
	changes, err := clusterfolder.OperatorChanges(signed)
	if err != nil {
		return 0, err
	}
	for _, change := range changes {
		if clusterfolder.RenewsShares(change) {
			sequence = change.Sequence
		}
	}
	return sequence, nil
}

// addShares makes sure that the draft directory of a snapshot has the encrypted shares of the recovery key in force. It keeps
// no earlier shares, because a former operator could decrypt one. It returns the number of shares. If they are too few, the
// error wraps errNoShares.
func (s *site) addShares(ctx context.Context, draft string, nodes []*machine, manifest *api.Manifest) (int, error) {
	// Nodes list the shares of a renewed key with their other files, so the draft has them already.
	if renewed := snapshot.ShareFiles(draft); len(renewed) > 0 {
		return keepNewestShares(draft, renewed)
	}

	count := 0
	for i, key := range manifest.Operators.Keys {
		name := fmt.Sprintf("%s/shares/share-%d-%x.age", manageapi.DataDir, i+1, key[:4])
		share := s.findGenesisShare(ctx, name, nodes)
		if share == nil {
			continue
		}
		if err := clusterfolder.Write(draft, clusterspec.CollectedDir+"/"+name, share); err != nil {
			return 0, err
		}
		count++
	}
	if uint64(count) < manifest.Operators.Threshold {
		return count, fmt.Errorf("the snapshot has %d of the %d recovery shares that a restore needs, so %w. "+
			"Git ignores the shares, and no node has them. Copy %s from the operator who signed the bootstrap last, and take another snapshot",
			count, manifest.Operators.Threshold, errNoShares, s.path(clusterspec.CollectedDir+"/"+manageapi.DataDir+"/shares"))
	}
	return count, nil
}

// keepNewestShares removes the shares that are older than the last renewal, which come from a node that has not seen it yet.
// It returns the number of distinct shares that remain.
func keepNewestShares(draft string, names []string) (int, error) {
	var newest uint64
	for _, name := range names {
		newest = max(newest, snapshot.RenewalOf(name))
	}
	distinct := map[string]bool{}
	for _, name := range names {
		if snapshot.RenewalOf(name) == newest {
			distinct[path.Base(name)] = true
		} else if err := os.Remove(filepath.Join(draft, name)); err != nil {
			return 0, err
		}
	}
	return len(distinct), nil
}

// findGenesisShare returns one of the encrypted shares that the bootstrap wrote, or nil. No node keeps these in its memory, so
// there is no attested hash, and only their format can be checked. A copy in the folder is preferred to one on a host's disk.
func (s *site) findGenesisShare(ctx context.Context, name string, nodes []*machine) []byte {
	for _, local := range snapshot.ShareFiles(s.Dir) {
		if isCopy, _ := path.Match("*/"+name, local); !isCopy {
			continue
		}
		share, err := s.Streams.ReadText(s.path(local), snapshot.MaxShareFile)
		if err == nil && snapshot.IsEncryptedShare(share) {
			return share
		}
	}
	for _, m := range nodes {
		if m.problem != nil {
			continue
		}
		var share []byte
		err := m.remote.Read(ctx, manageapi.FilesPath+name, 0, snapshot.MaxShareFile, func(body io.Reader) (err error) {
			share, err = io.ReadAll(body)
			return err
		})
		if err == nil && snapshot.IsEncryptedShare(share) {
			return share
		}
	}
	return nil
}
