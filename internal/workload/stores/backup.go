package stores

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// WriteBackup writes a signed backup. The manifest m names the backup's owner, and fill copies the stores. WriteBackup records in
// the cluster which key version the backup needs, so that the approvers get a warning before they retire that version.
func WriteBackup(
	ctx context.Context, to io.Writer, m backup.Manifest, keys workloadkeys.Source, log *slog.Logger, fill func(*backup.Writer) error,
) error {
	live, err := keys.Refresh(ctx)
	if err != nil {
		return fmt.Errorf("looking up the key versions: %w", err)
	}
	w := backup.NewWriter(to, m)
	// Sign with the newest version, because a revoked build knows the older ones.
	seed, err := keys.At(ctx, w.KeyName(), backup.KeyPurpose, live.Newest)
	if err != nil {
		return fmt.Errorf("getting the key that signs backups: %w", err)
	}
	defer seed.Destroy()

	if err := fill(w); err != nil {
		return err
	}
	raw := seed.Reveal()
	defer clear(raw)
	signer := ed25519.NewKeyFromSeed(raw)
	defer clear(signer)
	if err := w.Close(signer, live.Newest); err != nil {
		return err
	}
	stores, _ := w.Size()
	log.Info("a backup was made", "stores", stores, "left_out", len(w.Left))

	holder := workloadkeys.Holder{Kind: workloadkeys.Backup, Name: w.Owner() + "@" + w.Moment.Format(time.RFC3339)}
	oldest := w.OldestKey()
	if w.AppKeys != nil {
		oldest = min(oldest, w.AppKeys.Oldest)
	}
	if err := keys.Hold(ctx, holder, oldest); err != nil {
		log.Warn("the cluster did not record the backup, so 'claviger key retire' will not list it", "error", err)
	}
	return nil
}

// CopyFiles copies file-based stores into the backup, all as of the same point in time, and returns the names of the copied
// stores. It fixes that point first, and then calls list for the names of the stores. The callback open must open a store if it is
// closed, and return the name of the store's rollback register. If a store does not open, or a clone has
// overtaken it, the backup omits it and records the reason.
func CopyFiles(ctx context.Context, w *backup.Writer, group *persist.Group, files persist.Files, list func() []string,
	open func(store string) (register string, err error)) (copied []string, err error) {
	unconfirmed, err := group.Confirm(ctx)
	if err != nil {
		return nil, err
	}
	moment, err := group.Moment()
	if err != nil {
		return nil, err
	}
	defer moment.End()
	w.Moment = moment.Time

	stores := list()
	if err := w.Fits(len(stores)); err != nil {
		return nil, err
	}
	for _, store := range stores {
		register, err := open(store)
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.Is(err, persist.ErrNotFound):
			// The store no longer exists, so there is nothing to copy.
		case err != nil:
			w.LeaveOut(store, err)
		case unconfirmed[store] != nil:
			w.LeaveOut(store, fmt.Errorf("this may not be its newest copy: %w", unconfirmed[store]))
		case moment.Has(store): // otherwise the store was created after the moment
			complete, err := w.Store(ctx, moment, files, store, register)
			if err != nil {
				return nil, err
			}
			if complete {
				copied = append(copied, store)
			}
		}
	}
	return copied, nil
}

// Home returns the description of this process that package backup needs to accept restored stores. For a function host, the app's
// name is empty.
func Home(cluster *client.Client, id api.ID, app string, constraints ...string) *backup.Home {
	return &backup.Home{
		App:         app,
		Cluster:     id,
		Constraints: slices.Compact(constraints),
		Register: func(constraint, name string) (persist.Register, error) {
			return cluster.Register(constraint, name)
		},
	}
}
