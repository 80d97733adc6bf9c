package functions

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
)

// Backup adds all projects to a backup, as they are at one moment, and goes on to serve calls. A project that does not open is left out, with the
// reason.
func (h *Host) Backup(ctx context.Context, w *backup.Writer) error {
	if h.common != nil {
		return h.backupTable(ctx, w)
	}
	mo, err := h.group.Moment()
	if err != nil {
		return err
	}
	defer mo.End()
	w.Moment = mo.Time
	var there []byte
	ids := h.disk.projects() // those of later are not part of the moment
	if err := w.Fits(len(ids)); err != nil {
		return err
	}
	slices.SortFunc(ids, func(a, b ProjectID) int { return slices.Compare(a[:], b[:]) })
	for _, id := range ids {
		name := storeName(id)
		named, err := h.openForBackup(ctx, id)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, persist.ErrNotFound):
			continue
		case err != nil:
			w.LeaveOut(name, err)
			continue
		case !mo.Has(name): // it was made later
			continue
		}
		copied, err := w.Store(ctx, mo, h.cfg.Files, name, storeKeyName(named))
		if err != nil {
			return err
		}
		if !copied {
			continue
		}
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

const (
	backupRoom  = time.Minute            // how long a backup waits until there is room to open another project
	backupAgain = 100 * time.Millisecond // until it tries again
)

// openForBackup opens a project's store, if it is closed, so that the moment has it. It returns what its register is named by.
func (h *Host) openForBackup(ctx context.Context, id ProjectID) (named ProjectID, err error) {
	ctx, cancel := context.WithTimeout(ctx, backupRoom)
	defer cancel()
	for {
		named, err = h.touch(ctx, id)
		if !errors.Is(err, errBusy) && !errors.Is(err, errMemory) {
			break
		}
		select {
		case <-time.After(backupAgain):
		case <-ctx.Done():
			return named, err
		}
	}
	return named, err
}

func (h *Host) touch(ctx context.Context, id ProjectID) (ProjectID, error) {
	p, done, err := h.acquire(id, math.MaxInt)
	if err != nil {
		return ProjectID{}, err
	}
	defer done()
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.openStore(ctx, false); err != nil {
		return ProjectID{}, err
	}
	defer p.closeUnloaded()
	return p.named, nil
}

// maxBeside bounds a file that is kept beside the stores.
const maxBeside = maxAnnex

// keepFile adds a small file to a backup, if it is there.
func (h *Host) keepFile(w *backup.Writer, name string) error {
	f, err := h.cfg.Files.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil || size > maxBeside {
		return errors.Join(err, fmt.Errorf("%w: %s has %d bytes", ErrFormat, name, size))
	}
	raw := make([]byte, size)
	if _, err := f.ReadAt(raw, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	w.Files = append(w.Files, backup.File{Name: name, Content: raw})
	return nil
}
