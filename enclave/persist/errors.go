package persist

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/v1"
	"github.com/claviger/claviger/internal/register"
)

// Errors of this package; match them with errors.Is.
var (
	// ErrExists: Create found a store, or its register knows one. Open it.
	ErrExists = errors.New("persist: the store already exists")
	// ErrNotFound: Open found no store. Create makes one; Open never does.
	ErrNotFound = errors.New("persist: no such store")
	// ErrCorrupt: the files are not what this package wrote under this name and
	// key. Restore them; nothing of them was used.
	ErrCorrupt = v1.ErrCorrupt
	// ErrRolledBack: the data is authentic, but the Register shows that it is outdated or forked. The message includes the
	// digest of the state that was found. If nothing newer exists, signers can accept that state as the newest.
	// A store that is newer than its register, after a recovery of the cluster, also matches. Its message says so.
	ErrRolledBack = errors.New("persist: rollback detected: the store is not the newest state that its register confirmed")
	// ErrUnconfirmed: the Register's cluster was recovered from an earlier state, so the register may be out of date. A
	// receipt or its signers must confirm it; see Prover.
	ErrUnconfirmed = register.ErrUnconfirmed
	// ErrRemoved: the Register was removed permanently. Any data that belongs to it is outdated.
	ErrRemoved = register.ErrRemoved
	// ErrWrongKey: the store was made under another key.
	ErrWrongKey = v1.ErrWrongKey
	// ErrRetired comes with ErrWrongKey if the store may be under a version of its key that [KeyVersions] no longer gives.
	ErrRetired = errors.New("its key version is retired")
	// ErrLostRotation comes with ErrWrongKey if the store is under a later version of its key than [KeyVersions] has.
	ErrLostRotation = errors.New("a recovery may have lost a rotation")
	// ErrLocked: another Map on this machine has the store open.
	ErrLocked = errors.New("persist: the store is open elsewhere on this machine")
	// ErrConflict: another writer advanced the register, and the Map must be opened again. Unless the error is ErrFailed as well,
	// this transaction did not happen.
	ErrConflict = register.ErrConflict
	// ErrAborted: a grouped transaction has read changes whose commit has failed. The transaction has not happened, and can be done again.
	ErrAborted = errors.New("persist: the commit of an earlier transaction has failed")
	// ErrOutcome: the Table or the register did not respond. The next transaction can start at once, and shows whether
	// this one was committed.
	ErrOutcome = errors.New("persist: it is not known whether the transaction was committed")
	// ErrRegister: the register could not be read or set. The text has its reason.
	ErrRegister = errors.New("persist: the rollback register could not be read or updated")
	// ErrNoRoom: the Table is out of space. The Map rejects writes for a few seconds, and then tries the Table again.
	ErrNoRoom = errors.New("persist: the database is full")
	// ErrGone: a transaction ran for longer than the Table keeps old pages. Retry it.
	ErrGone = errors.New("persist: the transaction ran too long, and the version that it read is no longer kept; retry it")
	// ErrTooLarge: a key, value, transaction or the store exceeds its limit.
	ErrTooLarge = errors.New("persist: size limit exceeded")
	// ErrFailed: a write, sync or register call failed midway. Whether the last
	// transaction happened is decided when the store is opened again.
	ErrFailed = errors.New("persist: the store stopped after a failed write and must be opened again")
	// ErrClosed: the Map was closed.
	ErrClosed = errors.New("persist: the store is closed")
	// ErrReadOnly: a change inside View, or in a store that was opened ReadOnly.
	ErrReadOnly = errors.New("persist: the transaction is read-only")
	// ErrTxDone: use of a transaction after it ended.
	ErrTxDone = errors.New("persist: the transaction has ended")
	// ErrOptions: the Options are incomplete; the message names the field.
	ErrOptions = errors.New("persist: bad options")
)

// versionTakenError means that another writer has confirmed this version number or a later one. If the register's reply was
// delayed, the transaction may have been committed, and another writer may have continued from a copy of the files. The
// outcome is unknown, so the error matches ErrFailed as well as ErrConflict.
type versionTakenError uint64

func (v versionTakenError) Error() string {
	return fmt.Sprintf("%v: version %d was already confirmed", ErrConflict, uint64(v))
}

func (v versionTakenError) Unwrap() []error { return []error{ErrConflict, ErrFailed} }
