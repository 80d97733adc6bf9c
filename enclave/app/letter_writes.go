package app

import (
	"context"
	"io"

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
