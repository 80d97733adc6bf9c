package prune

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// spareArchives is how many log archives of earlier boots a node keeps, in case its current archive is damaged.
const spareArchives = 2

// Node prunes a node's own disk.
type Node struct {
	Data   string // the node's data directory
	Copies string // contains one directory for each node whose archives were uploaded for a recovery
	// ReadMembers returns the cluster's members. It must fail unless a quorum has confirmed the result.
	ReadMembers func(context.Context) (api.Cluster, error)
}

// Prune deletes the archives of earlier boots, except the spareArchives newest ones and those that NoteEpoch has kept.
// It returns how many it has tried to delete.
func (n Node) Prune(ctx context.Context) (int, error) {
	archives, err := n.surveyAll()
	if err != nil {
		return 0, err
	}
	if len(archives) <= 1+spareArchives { // the current archive and the spare ones
		return 0, nil
	}

	cluster, err := n.ReadMembers(ctx)
	if err != nil {
		return 0, err
	}
	if err := CheckSettled(cluster); err != nil {
		return 0, err
	}
	isRecent := func(Archive) bool { return false }         // a node keeps spare archives instead
	hasMember := Judge(archives, cluster.Members, isRecent) // sets Keep for the archives that are still needed
	if !hasMember {
		return 0, errors.New("no archive on this disk belongs to a running member; nothing was deleted")
	}

	epochs, err := n.updateEpochRecord(cluster)
	if err != nil {
		return 0, err
	}
	unneeded := slices.DeleteFunc(archives, func(a Archive) bool { return a.Keep != "" || slices.Contains(epochs.Keep, a.Server) })
	sortNewestFirst(unneeded)
	unneeded = unneeded[min(spareArchives, len(unneeded)):] // keep the spare archives
	return len(unneeded), Remove(unneeded)
}

// surveyAll lists the archives in n.Data, and in the directories below n.Copies.
func (n Node) surveyAll() ([]Archive, error) {
	archives, err := Survey(n.Data)
	if err != nil {
		return nil, err
	}
	copies, _ := os.ReadDir(n.Copies) // on most nodes, the directory does not exist
	for _, dir := range copies {
		if !dir.IsDir() {
			continue
		}
		more, err := Survey(filepath.Join(n.Copies, dir.Name()))
		if err != nil {
			return nil, err
		}
		archives = append(archives, more...)
	}
	return archives, nil
}

func sortNewestFirst(archives []Archive) {
	slices.SortFunc(archives, func(a, b Archive) int { return b.Written.Compare(a.Written) })
}
