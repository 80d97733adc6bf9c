package functions

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// These helpers let tests play the machine's host, which knows the names of files and registers.

var hostsID = ProjectID(catalog.HostsID)

func storeName(id ProjectID) string  { return catalog.StoreName(wire.ProjectID(id)) }
func imageName(id ProjectID) string  { return catalog.ImageFile(wire.ProjectID(id)) }
func entryName(id ProjectID) string  { return catalog.EntryFile(wire.ProjectID(id)) }
func branchName(id ProjectID) string { return catalog.BranchFile(wire.ProjectID(id)) }

// session returns the current session of this very process.
func (h *Host) session() Session { return Session(h.local.Sessions.Current()) }

// reacher is the engine.Host of a call. Reach does all that comes before a fetch.
type reacher interface {
	Reach(context.Context) error
}
