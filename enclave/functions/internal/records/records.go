// Package records is the format of a project's store: which entry is under which key. Its functions read and change one transaction, or one
// store, and know nothing of hosts and calls. Package history has the entries about states.
package records

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Keys of a project's store. Each key of a function has a prefix, so no function reaches these.
const (
	prefixSystem = "s/"

	KeyDeployment = "s/deployment"
	KeyCode       = "s/code"    // in pieces; a project without it was deleted
	KeyStrict     = "s/strict"  // the sequence number of the last deployment that is not engine.Bundle.Lenient
	KeyOrder      = "s/order"   // the same for engine.Bundle.ByCodePoint
	KeyEnv        = "s/env"     // the same for engine.Bundle.WithoutEnv
	KeyAdopted    = "s/key"     // the functions' key, if it came from another runtime
	KeyDeleted    = "s/deleted" // a deletion has begun and not ended
	KeyBeside     = "s/beside"  // other hosts have the project, too, and it has no data
	KeyReceipt    = "s/receipt" // of the register with the newest deployment, for a cluster that has lost it
	KeyHalf       = "s/half"    // a handover has not copied everything
	KeyFormer     = "s/runtime" // the runtime before a handover, for which the deployment was signed

	KeyHadData = "s/had-data" // the project has had a deployment with data before one without

	PrefixUser = "u/" // data that all code of the project shares
)

// Reserve is how many bytes a store may have beyond its limit, so that a full project can move, and can follow a rotation.
// Results of jobs may take a quarter of it.
const Reserve = 256 << 10

// AnyExcess is for persist.Tx.Exceed. It is for records that have a small bound of their own, and that a full project needs to go on.
const AnyExcess = math.MaxUint32

// markMoving stands before the deployment of a copy that is frozen, or that waits for pages. A host of an earlier release cannot parse that. So it
// neither serves nor replaces the copy, and calls that it has begun find other code in force.
const markMoving = "moving:"

// Moving reports whether the copy is frozen, or waits for pages.
func Moving(tx *persist.Tx) (bool, error) {
	raw, _, err := tx.Get([]byte(KeyDeployment))
	return bytes.HasPrefix(raw, []byte(markMoving)), err
}

// SetMoving stops a deployed copy, or lets it serve.
func SetMoving(tx *persist.Tx, moving bool) error {
	raw, _, err := tx.Get([]byte(KeyDeployment))
	if err != nil {
		return err
	}
	if raw = bytes.TrimPrefix(raw, []byte(markMoving)); moving {
		raw = append([]byte(markMoving), raw...)
	}
	return tx.Put([]byte(KeyDeployment), raw)
}

// HasEntries reports whether functions have stored anything.
func HasEntries(tx *persist.Tx) bool { return Any(tx, PrefixUser) || Any(tx, PrefixCode) }

// ErrHalf refuses an unfinished copy, which the machine's host could put in the store's place.
var ErrHalf = fmt.Errorf("%w: it is an incomplete copy", persist.ErrCorrupt)

// Read returns what a function reads from a store.
func Read[T any](ctx context.Context, store *persist.Map, read func(*persist.Tx) (T, error)) (v T, err error) {
	err = store.View(ctx, func(tx *persist.Tx) (err error) {
		v, err = read(tx)
		return err
	})
	return v, err
}

// Get decodes an entry that a later release may have written.
func Get[T any](tx *persist.Tx, key []byte) (v T, there bool, err error) {
	raw, there, err := tx.Get(key)
	if err == nil && there {
		v, err = wire.DecodeOpen[T](raw)
	}
	return v, there, err
}

// Put encodes an entry.
func Put(tx *persist.Tx, key []byte, v any) error {
	raw, err := wire.Codec.Marshal(v)
	if err != nil {
		return err
	}
	return tx.Put(key, raw)
}

// Any reports whether a key begins with the prefix.
func Any(tx *persist.Tx, prefix string) bool {
	for range tx.Keys([]byte(prefix)) {
		return true
	}
	return false
}

// Deployment returns the stored deployment, or the zero one. A deployment without an owner is left by a deletion.
func Deployment(tx *persist.Tx) (d wire.Deployment, err error) {
	raw, ok, err := tx.Get([]byte(KeyDeployment))
	if err != nil || !ok {
		return d, err
	}
	return wire.Decode[wire.Deployment](bytes.TrimPrefix(raw, []byte(markMoving)))
}

// SequenceMark is the value of KeyStrict, KeyOrder and KeyEnv.
func SequenceMark(d *wire.Deployment) []byte { return binary.BigEndian.AppendUint64(nil, d.Sequence) }

// Installed is all that a store says of its deployment.
type Installed struct {
	Deployment, Code                    []byte
	Strict, Order, Env, Former, Receipt []byte
	Secrets                             Secrets
	KeyShift                            uint64
	Adopted, Beside, Deleting           bool
	Moving                              bool // the rest is not read then
}

// ReadInstalled reads it in one transaction, because each one asks the cluster if hosts share a database.
func ReadInstalled(tx *persist.Tx) (is Installed, err error) {
	half := false
	for key, there := range map[string]*bool{KeyHalf: &half, KeyDeleted: &is.Deleting, KeyAdopted: &is.Adopted, KeyBeside: &is.Beside} {
		if *there, err = tx.Has([]byte(key)); err != nil {
			return is, err
		}
	}
	if half {
		return is, ErrHalf
	}
	if is.Moving, err = Moving(tx); err != nil || is.Moving {
		return is, err
	}
	if is.KeyShift, err = KeyShift(tx); err != nil {
		return is, err
	}
	for key, value := range map[string]*[]byte{KeyDeployment: &is.Deployment, KeyStrict: &is.Strict, KeyOrder: &is.Order, KeyEnv: &is.Env, KeyFormer: &is.Former, KeyReceipt: &is.Receipt} {
		if *value, _, err = tx.Get([]byte(key)); err != nil {
			return is, err
		}
	}
	if is.Secrets, err = ReadSecrets(tx); err != nil {
		return is, err
	}
	is.Code, err = Code(tx)
	return is, err
}

// Receipt returns the value of KeyReceipt, or nil.
func Receipt(tx *persist.Tx) ([]byte, error) {
	receipt, _, err := tx.Get([]byte(KeyReceipt))
	return receipt, err
}

// HasCode reports whether the project is deployed and not deleted.
func HasCode(tx *persist.Tx) (bool, error) { return tx.Has([]byte(KeyCode)) }

// Code returns the deployed code, or nil.
func Code(tx *persist.Tx) ([]byte, error) { return getPieces(tx, codePiece) }

// PutCode replaces the code, and leaves the interpreter.
func PutCode(tx *persist.Tx, code []byte) error {
	for key := range tx.Keys([]byte(KeyCode)) {
		if bytes.HasPrefix(key, []byte(prefixInterpreter)) {
			continue
		}
		if err := tx.Delete(key); err != nil {
			return err
		}
	}
	return putPieces(tx, codePiece, code)
}

// codePiece keeps the first piece where the first release reads it.
func codePiece(i int) []byte {
	if i == 0 {
		return []byte(KeyCode)
	}
	return fmt.Appendf(nil, "%s/%d", KeyCode, i)
}

// numbered names pieces by a prefix and one byte.
func numbered(prefix string) func(int) []byte {
	return func(i int) []byte { return append([]byte(prefix), byte(i)) }
}

// putPieces stores data that may be larger than one value.
func putPieces(tx *persist.Tx, key func(int) []byte, data []byte) error {
	for i := 0; i == 0 || len(data) > 0; i++ {
		n := min(len(data), persist.MaxValue)
		if err := tx.Put(key(i), data[:n]); err != nil {
			return err
		}
		data = data[n:]
	}
	return nil
}

// getPieces returns nil if there are none.
func getPieces(tx *persist.Tx, key func(int) []byte) (data []byte, err error) {
	for i := 0; ; i++ {
		piece, ok, err := tx.Get(key(i))
		if err != nil || !ok {
			return data, err
		}
		if i == 0 {
			data = piece
		} else {
			data = append(data, piece...)
		}
	}
}

// DeleteAll deletes the entries whose keys begin with the prefix.
func DeleteAll(tx *persist.Tx, prefix string) error {
	for key := range tx.Keys([]byte(prefix)) {
		if err := tx.Delete(key); err != nil {
			return err
		}
	}
	return nil
}

// Deleting reports whether a deletion has begun and not ended.
func Deleting(tx *persist.Tx) (bool, error) { return tx.Has([]byte(KeyDeleted)) }

// FinishDeletion empties a store but for its deployment, if a deletion has begun. Several hosts may do that at a time. Each step looks for the
// mark again, because there may be new data when the first host has finished.
func FinishDeletion(ctx context.Context, store *persist.Map) error {
	more, err := Read(ctx, store, Deleting)
	for more && err == nil {
		err = store.Update(ctx, func(tx *persist.Tx) (err error) {
			if more, err = Deleting(tx); err != nil || !more {
				return err
			}
			n := 0
			for key := range tx.Keys(nil) {
				if bytes.HasPrefix(key, []byte(prefixSystem)) && string(key) != KeyAdopted {
					continue
				}
				if n++; n > SweepBatch {
					return nil
				}
				if err := tx.Delete(key); err != nil {
					return err
				}
			}
			more = false
			return tx.Delete([]byte(KeyDeleted)) // a later transaction could find the mark of another deletion
		})
	}
	return err
}
