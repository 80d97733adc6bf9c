package app

import (
	"context"
	"errors"
	"io"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/mailbox"
)

// beside counts the changes in stores that a letter's transaction does not undo.
func (a *App) beside() (n uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, s := range a.stores {
		if s.disk != nil {
			n += s.disk.Changes()
		}
		if name == "" || s.m == nil || s.disk != nil && !s.lent { // the file system's own commits are no changes
			continue
		}
		n += s.m.Commits()
	}
	return n
}

// sync makes files durable. Those in the map of letters wait while a letter's transaction is under way.
func (a *App) sync(within bool) error {
	var disks []*files.FS
	a.mu.Lock()
	for name, s := range a.stores {
		if s.disk != nil && (name != "" || !within) {
			disks = append(disks, s.disk)
		}
	}
	a.mu.Unlock()
	var errs []error
	for _, disk := range disks {
		errs = append(errs, disk.Sync())
	}
	return errors.Join(errs...)
}

// topics are those of the Config. The files that they write are durable before a letter counts as taken: its sender never repeats it.
func (a *App) topics() map[string]Topic {
	out := make(map[string]Topic, len(a.cfg.Topics))
	for name, t := range a.cfg.Topics {
		if handle := t.Handle; handle != nil {
			t.Handle = func(ctx context.Context, tx *Tx, l *Letter) error {
				a.within(tx)
				return a.lasting(true, func() error { return handle(ctx, tx, l) })
			}
		}
		if stream := t.Stream; stream != nil {
			t.Stream = func(ctx context.Context, l *Letter, contents io.Reader) (o mailbox.Outcome, err error) {
				err = a.lasting(false, func() (err error) { o, err = stream(ctx, l, contents); return err })
				if commit := o.Commit; commit != nil {
					o.Commit = func(tx *Tx) error {
						a.within(tx)
						return a.lasting(true, func() error { return commit(tx) })
					}
				}
				return o, err
			}
		}
		out[name] = t
	}
	return out
}

// within tells the files in the map of letters that a letter's transaction is under way. So a handler that syncs them by another way than
// files.FS.In gets an error after a while, and does not wait for itself for ever.
func (a *App) within(tx *Tx) {
	a.mu.Lock()
	own := a.stores[""]
	a.mu.Unlock()
	if own == nil {
		return
	}
	if _, disk := a.opened(own); disk != nil {
		_, _ = disk.In(tx) // a handler that uses them sees the error
	}
}

// lasting runs one of the app's functions, and makes what it has written durable.
func (a *App) lasting(within bool, function func() error) error {
	before := a.beside()
	if err := function(); err != nil || a.beside() == before {
		return err
	}
	return a.sync(within)
}
