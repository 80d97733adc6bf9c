package simcluster

import (
	"iter"

	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/bolt"
)

// BoltArchive creates a bolt archive below dir. It is in this package because only simulated nodes may use one. bbolt maps its file into
// memory and follows pointers in it, and in a TEE the host would control that file.
func BoltArchive(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
	a, err := bolt.Create(dir, id)
	if err != nil {
		return nil, err // avoids an interface that holds a nil *bolt.Archive
	}
	return a, nil
}

// BoltRecords reads a bolt archive, for a recovery on the simulator.
func BoltRecords(dir string) iter.Seq2[[]byte, error] { return bolt.Records(dir) }
