package persist

import (
	"context"
	"fmt"
)

// Table keeps the pages of stores where several hosts can reach them, typically in a database. It also keeps a head, or root
// record, for each version of a store. Like [Files] it is untrusted: pages and heads are encrypted, and a Table does not
// interpret them. It is safe for concurrent use.
type Table interface {
	// Head returns the head of a version, or of the newest if version is 0. The Table keeps a head at least as long as
	// that version's pages. A missing version yields the zero Head and no error.
	Head(ctx context.Context, store string, version uint64) (Head, error)
	// Pages returns the requested pages in the order of ids. The entry for a missing page is nil.
	Pages(ctx context.Context, store string, ids []PageID) ([][]byte, error)
	// Commit adds c's pages and makes c's head the newest, atomically and durably. c.Head.Version must be one more than
	// the newest version, which is 0 for a store that does not exist. Otherwise Commit changes nothing, and returns an
	// error that matches ErrConflict.
	//
	// After any other error the outcome is unknown. ErrNoRoom also indicates that further commits will be refused.
	Commit(ctx context.Context, store string, c *Commit) error
	// Remove deletes a store and all its data. A missing store is not an error.
	Remove(ctx context.Context, store string) error
}

// latestVersion is the version number with which Table.Head returns the newest head.
const latestVersion = 0

// Queue is a Table with an advisory write lock for each store, which avoids wasted work when many hosts write to one
// store. Writers may commit without the lock, so a Table that grants it to everyone does not affect correctness.
type Queue interface {
	Table
	// Turn waits for the store's lock, but may give up after a while and return without it. Calling done releases the
	// lock. Turn fails only if ctx ends.
	Turn(ctx context.Context, store string) (done func(), err error)
}

// Replicated is a Table that may return a version which a failover would lose, because its writer stopped waiting for
// the standbys.
type Replicated interface {
	Table
	// Lasting is like Head, but waits until the returned head is as durable as an acknowledged commit.
	Lasting(ctx context.Context, store string, version uint64) (Head, error)
}

// Joint is a Table that can commit versions of several stores atomically.
type Joint interface {
	Table
	// CommitAll is like Commit for several stores: it commits all of them durably, or none. Each store appears at most
	// once. A conflict is reported as a *Refused.
	CommitAll(ctx context.Context, all []StoreCommit) error
}

// StoreCommit is a Commit with the store that it belongs to.
type StoreCommit struct {
	Store  string
	Commit *Commit
}

// Refused is the ErrConflict of a Joint. It lists the stores whose commits conflicted.
type Refused struct{ Stores []string }

func (e *Refused) Error() string {
	return fmt.Sprintf("%v: version conflict in the stores %q", ErrConflict, e.Stores)
}

func (e *Refused) Unwrap() error { return ErrConflict }

// PageID names a page. It is random and never used again.
type PageID [16]byte

// Page is an encrypted page of up to MaxPage bytes.
type Page struct {
	ID   PageID
	Data []byte
}

// Head is the encrypted root record of one version of a store, of at most MaxHead bytes.
type Head struct {
	Version uint64 // from 1
	Sealed  []byte
}

// Commit is what one version adds to a store.
type Commit struct {
	Head  Head
	Pages []Page
	// Unused lists the pages that this version no longer needs. Readers of earlier versions on any host may still request
	// them, so a Table keeps them for some minutes before it deletes them.
	Unused []PageID
}

// Size limits for the pages and heads that are passed to a Table.
const (
	MaxPage = MaxValue + 4<<10 // bytes
	MaxHead = 4 << 10          // bytes
)
