package persist

import (
	"context"
	"fmt"
)

// Table keeps the pages of stores where several hosts reach them, as a database does. Like [Files] it belongs to the host,
// who may attack it: pages and heads are sealed, and a Table interprets neither. It is safe for concurrent use.
type Table interface {
	// Head returns a version of a store with its head, which the Table keeps for at least as long as the pages of that
	// version. Version 0 asks for the newest. What is not there is the zero Head and no error.
	Head(ctx context.Context, store string, version uint64) (Head, error)
	// Pages returns pages in the order of their ids, nil for one that is not there.
	Pages(ctx context.Context, store string, ids []PageID) ([][]byte, error)
	// Commit adds pages and makes c's head the newest: all of it, durably, or nothing. It returns an error that is
	// ErrConflict, and has changed nothing, unless c.Head.Version is one more than the newest version, which is 0 before the
	// first. After any other error the outcome is unknown. ErrNoRoom says that further changes will be refused, too.
	Commit(ctx context.Context, store string, c *Commit) error
	// Remove removes a store with all that belongs to it. No store is no error.
	Remove(ctx context.Context, store string) error
}

// Queue is a Table where writers can wait for their turn. That spares them work in vain where many write to one store; who has
// no turn may write as well, so a host who lets in everybody breaks nothing.
type Queue interface {
	Table
	// Turn waits until nobody else has the turn to write to a store, or for a while. Calling done gives it on. An error is that of ctx.
	Turn(ctx context.Context, store string) (done func(), err error)
}

// Replicated is a Table that may show a version which a failover would take away, because its host has stopped waiting for the
// other servers.
type Replicated interface {
	Table
	// Lasting is Head for what must stay: it waits until the head that it returns is as durable as an acknowledged commit.
	Lasting(ctx context.Context, store string, version uint64) (Head, error)
}

// Joint is a Table that takes versions of several stores in one step.
type Joint interface {
	Table
	// CommitAll does for several stores what Commit does for one: all of it, durably, or nothing. Each store comes once. An error that is
	// ErrConflict is a *Refused.
	CommitAll(ctx context.Context, all []StoreCommit) error
}

// StoreCommit is a Commit with the store that it belongs to.
type StoreCommit struct {
	Store  string
	Commit *Commit
}

// Refused is the ErrConflict of a Joint: it names the stores whose newest version is another one.
type Refused struct{ Stores []string }

func (e *Refused) Error() string {
	return fmt.Sprintf("%v: other versions of %q are the newest", ErrConflict, e.Stores)
}

func (e *Refused) Unwrap() error { return ErrConflict }

// PageID names a page. It is random and never used again.
type PageID [16]byte

// Page is a sealed page of up to MaxPage bytes.
type Page struct {
	ID   PageID
	Data []byte
}

// Head is the sealed beginning of one version of a store, of up to MaxHead bytes.
type Head struct {
	Version uint64 // from 1
	Sealed  []byte
}

// Commit is what one version adds to a store.
type Commit struct {
	Head  Head
	Pages []Page
	// Unused are pages that this version needs no more. Who reads an earlier version, on whatever host, may still ask for
	// them: a Table keeps them for some minutes before it removes them.
	Unused []PageID
}

// Limits of what a Table is given.
const (
	MaxPage = MaxValue + 4<<10 // bytes
	MaxHead = 4 << 10          // bytes
)
