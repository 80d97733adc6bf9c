package functions

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/stores"
)

// Backup adds all projects to a backup, as they are at one moment, and goes on to serve calls. A project that does not open is left out, with the
// reason.
func (h *Host) Backup(ctx context.Context, w *backup.Writer) error {
	if live := h.keys.Live(); live.Oldest < live.Newest { // a store can be under a new version before it has copies of the functions' keys
		needs, err := h.rotation.Recorded(ctx)
		if err != nil {
			return fmt.Errorf("functions: asking which version of the keys the projects need: %w", err)
		}
		w.Needs(needs)
	}
	if h.common != nil {
		return h.backupTable(ctx, w)
	}
	copied, err := stores.CopyFiles(ctx, w, &h.group, h.cfg.Files, h.storesInFiles, func(store string) (register string, err error) {
		id, _ := projectIn(store)
		err = h.withStore(ctx, id, func(p *project) error {
			register = storeKeyName(p.named)
			return nil
		})
		return register, err
	})
	if err != nil {
		return err
	}
	var there []byte
	for _, store := range copied {
		id, _ := projectIn(store)
		there = append(there, id[:]...)
		if err := h.keepFile(w, branchName(id)); err != nil {
			return err
		}
	}
	if len(there) > 0 {
		w.Files = append(w.Files, backup.File{Name: catalogue, Content: there})
	}
	return h.keepFile(w, annex)
}

// keepFile adds a small file to a backup, if it is there.
func (h *Host) keepFile(w *backup.Writer, name string) error {
	raw, err := readFile(h.cfg.Files, name, maxAnnex)
	if raw != nil {
		w.Files = append(w.Files, backup.File{Name: name, Content: raw})
	}
	return err
}
