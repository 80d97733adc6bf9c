package functions

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// These helpers let tests play the untrusted host, which knows the names of files and registers.

var hostsID = client.ProjectID(catalog.HostsID)

func storeName(id client.ProjectID) string  { return catalog.StoreName(wire.ProjectID(id)) }
func imageName(id client.ProjectID) string  { return catalog.ImageFile(wire.ProjectID(id)) }
func entryName(id client.ProjectID) string  { return catalog.EntryFile(wire.ProjectID(id)) }
func branchName(id client.ProjectID) string { return catalog.BranchFile(wire.ProjectID(id)) }

// currentSession returns this Host's own current session, never that of a peer.
func (h *Host) currentSession() client.Session { return client.Session(h.local.Sessions.Current()) }

// reacher is implemented by the engine.Host of a call. Reach prepares the transaction for a fetch, so fake functions call it to
// simulate one.
type reacher interface {
	Reach(context.Context) error
}

// openStoreDirectly opens a project's store without going through the Host, as another release would. The files must not be in use.
func (w *testHost) openStoreDirectly(name string, files persist.Files) *persist.Map {
	w.t.Helper()
	id := wire.ProjectID(w.projectID(name))
	at, _ := w.host.pool.SiteOf(id)
	named, err := at.Locate(w.t.Context(), id, catalog.MustExist)
	if err != nil {
		w.t.Fatal(err)
	}
	o := at.Options(id, named, files)
	o.Cache = nil
	store, err := persist.Open(w.t.Context(), o)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { store.Close() })
	return store
}

// editStore changes a project's store without going through the Host. A host with files closes its idle projects first.
func (w *testHost) editStore(name string, f func(*persist.Tx) error) {
	w.t.Helper()
	for w.host.shared.Load() == nil && w.host.pool.Evict() {
	}
	store := w.openStoreDirectly(name, w.cfg.Files)
	defer store.Close()
	if err := store.Update(w.t.Context(), f); err != nil {
		w.t.Fatal(err)
	}
}

// countKeys counts the keys with a prefix in a copy of a project's files.
func (w *testHost) countKeys(name, prefix string) (n int) {
	w.t.Helper()
	store := w.openStoreDirectly(name, w.cfg.Files.(*persisttest.Files).Clone())
	defer store.Close()
	err := store.View(w.t.Context(), func(tx *persist.Tx) error {
		for range tx.Keys([]byte(prefix)) {
			n++
		}
		return nil
	})
	if err != nil {
		w.t.Fatal(err)
	}
	return n
}

// countRecords counts the entries of a project's store.
func (w *testHost) countRecords(name string) int { return w.countKeys(name, "") }
