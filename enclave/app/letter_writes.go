package app

import (
	"context"
	"errors"
	"io"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/mailbox"
)

// durableTopics returns Config.Topics with wrapped handlers. The wrappers sync the files that a handler has written before the letter
// (the client's message) is committed, because the sender never repeats a committed letter.
func (a *App) durableTopics() map[string]Topic {
	topics := make(map[string]Topic, len(a.cfg.Topics))
	for name, t := range a.cfg.Topics {
		if handle := t.Handle; handle != nil {
			t.Handle = func(ctx context.Context, tx *Tx, l *Letter) error {
				return a.runInLetterTx(tx, func() error { return handle(ctx, tx, l) })
			}
		}
		if t.Stream != nil {
			t.Stream = a.durableStream(t.Stream)
		}
		topics[name] = t
	}
	return topics
}

// streamHandler is the type of Topic.Stream.
type streamHandler = func(ctx context.Context, l *Letter, contents io.Reader) (mailbox.Outcome, error)

// durableStream wraps a stream handler, which runs outside the letter's transaction, and its Commit function, which runs inside.
func (a *App) durableStream(stream streamHandler) streamHandler {
	return func(ctx context.Context, l *Letter, contents io.Reader) (mailbox.Outcome, error) {
		var outcome mailbox.Outcome
		err := a.runAndSync(false, func() (err error) {
			outcome, err = stream(ctx, l, contents)
			return err
		})
		if commit := outcome.Commit; commit != nil {
			outcome.Commit = func(tx *Tx) error {
				return a.runInLetterTx(tx, func() error { return commit(tx) })
			}
		}
		return outcome, err
	}
}

// runInLetterTx is runAndSync for a handler that runs inside the letter's transaction tx.
func (a *App) runInLetterTx(tx *Tx, handler func() error) error {
	a.maps.announceLetterTx(tx)
	return a.runAndSync(true, handler)
}

// runAndSync runs a handler of the app, and syncs the files that it has written. Set inLetterTx if the handler runs inside the
// letter's transaction.
func (a *App) runAndSync(inLetterTx bool, handler func() error) error {
	before := a.maps.countChangesOutsideLetter()
	if err := handler(); err != nil {
		return err
	}
	if a.maps.countChangesOutsideLetter() == before {
		return nil
	}
	return a.maps.syncFiles(inLetterTx)
}

// countChangesOutsideLetter counts the changes in stores that a letter's transaction does not undo.
func (ms *mapSet) countChangesOutsideLetter() (n uint64) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for name, s := range ms.stores {
		if s.fileSystem != nil {
			n += s.fileSystem.Changes()
		}
		if name == ownMapName || name == indexMapName || s.openMap == nil {
			continue // the app's own map is part of the letter's transaction, and no handler writes to the index
		}
		if s.fileSystem != nil && !s.givenToApp {
			// Only the file system writes to this map, and its own commits do not count as changes.
			continue
		}
		n += s.openMap.Commits()
	}
	return n
}

// syncFiles makes files durable. During a letter's transaction it skips the files in the app's own map, because that map is busy.
func (ms *mapSet) syncFiles(inLetterTx bool) error {
	var fileSystems []*files.FS
	ms.mu.Lock()
	for name, s := range ms.stores {
		isBusy := inLetterTx && name == ownMapName
		if s.fileSystem != nil && !isBusy {
			fileSystems = append(fileSystems, s.fileSystem)
		}
	}
	ms.mu.Unlock()
	var errs []error
	for _, fsys := range fileSystems {
		errs = append(errs, fsys.Sync())
	}
	return errors.Join(errs...)
}

// announceLetterTx tells the file system in the app's own map that a letter's transaction is running. That prevents a deadlock: a
// handler that syncs these files without files.FS.In waits for the map, which the handler's own transaction keeps busy. Because of the
// announcement, that wait ends with an error after a while.
func (ms *mapSet) announceLetterTx(tx *Tx) {
	if _, fsys := ms.ownMapParts(); fsys != nil {
		_, _ = fsys.In(tx) // only joining the transaction matters here; a handler that uses the files gets any error itself
	}
}
