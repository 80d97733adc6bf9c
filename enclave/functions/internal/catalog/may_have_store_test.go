package catalog

import (
	"io/fs"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// unopenableFiles fails each Open with its error.
type unopenableFiles struct {
	persist.Files
	err error
}

func (f unopenableFiles) Open(string) (persist.File, error) { return nil, f.err }

// An unreadable store must count as present, because a host gives up the key version of its files when no project is left in them.
func TestUnreadableStoreIsNotAbsent(t *testing.T) {
	if !mayHaveStore(unopenableFiles{err: fs.ErrPermission}, wire.ProjectID{1}) {
		t.Error("an unreadable store counts as absent")
	}
	if mayHaveStore(unopenableFiles{err: fs.ErrNotExist}, wire.ProjectID{1}) {
		t.Error("a missing store counts as present")
	}
}
