package prune

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

const (
	epochFile    = "kept-archives.json" // in the data directory
	maxEpochFile = 1 << 20              // bytes
)

// epochRecord is the content of epochFile. Each recovery of the cluster starts a new epoch. A log archive does not show its epoch, so
// the node records when the epoch changes.
type epochRecord struct {
	Epoch uint64   `json:"epoch"` // in which a node last served from this disk
	Keep  []string `json:"keep"`  // server ids of the last archives of earlier epochs
}

// NoteEpoch records the cluster's epoch. If the disk was last used in another epoch, it exempts the two newest archives of
// earlier boots from Prune. The recovery may have started from an older history, and these archives may then be the only
// copies of acknowledged writes. A disk without a record counts as one of the first epoch.
func (n Node) NoteEpoch(ctx context.Context) error {
	cluster, err := n.ReadMembers(ctx)
	if err != nil {
		return err
	}
	_, err = n.updateEpochRecord(cluster)
	return err
}

func (n Node) updateEpochRecord(cluster api.Cluster) (epochRecord, error) {
	record, err := n.readEpochRecord()
	if err != nil || record.Epoch == cluster.Epoch {
		return record, err
	}
	archives, err := Survey(n.Data)
	if err != nil {
		return record, err
	}
	// Set Keep only for the archives of current members. The others are from earlier boots.
	Judge(archives, cluster.Members, func(Archive) bool { return false })
	earlier := slices.DeleteFunc(archives, func(a Archive) bool {
		return a.Keep != "" || a.Bytes == 0 || slices.Contains(record.Keep, a.Server)
	})
	sortNewestFirst(earlier)
	for _, a := range earlier[:min(spareArchives, len(earlier))] {
		record.Keep = append(record.Keep, a.Server)
	}
	record.Epoch = cluster.Epoch
	raw, err := json.Marshal(record)
	if err != nil {
		return record, err
	}
	return record, durable.Replace(filepath.Join(n.Data, epochFile), raw, 0o600)
}

// readEpochRecord treats a damaged file like a missing one. Otherwise the node would never prune again, and fill its disk.
func (n Node) readEpochRecord() (epochRecord, error) {
	raw, err := durable.Read(filepath.Join(n.Data, epochFile), maxEpochFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return epochRecord{}, err
	}
	var record epochRecord
	if json.Unmarshal(raw, &record) != nil {
		return epochRecord{Epoch: 1}, nil
	}
	return record, nil
}
