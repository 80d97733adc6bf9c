// Package records defines the format of a project's store, that is, which entry is stored under which key. Its
// functions work on one transaction or one store, and know nothing about hosts and calls. The entries that record the
// store's history are defined in package history.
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

// Keys of a project's store. Every key that a function uses gets a data prefix (see Place), so functions cannot reach the
// system entries.
const (
	prefixSystem = "s/"

	KeyDeployment = "s/deployment"
	KeyCode       = "s/code"    // the code, in pieces; missing if the project was deleted
	KeyStrict     = "s/strict"  // the sequence number of the last deployment that runs without engine.Bundle.Lenient
	KeyOrder      = "s/order"   // like KeyStrict, for engine.Bundle.ByCodePoint
	KeyEnv        = "s/env"     // like KeyStrict, for engine.Bundle.WithoutEnv
	KeyAdopted    = "s/key"     // the project's key, if it was brought from another runtime
	KeyDeleted    = "s/deleted" // present while a deletion is unfinished
	KeyBeside     = "s/beside"  // present if the project has "data: none", and another site had it first
	KeyReceipt    = "s/receipt" // the receipt of the register in package lastdeploy, in case the cluster loses that register
	KeyHalf       = "s/half"    // present while a handover to another runtime has not finished copying the store
	KeyFormer     = "s/runtime" // the runtime before a handover, for which the deployment was signed

	KeyHadData = "s/had-data" // present if a deployment with "data: none" has replaced one with data

	PrefixUser = "u/" // the data that all code of the project shares
)

// Reserve is the number of bytes by which a store may exceed its size limit, so that even a full project can migrate and can
// complete a key rotation. The results of jobs may use a quarter of it.
const Reserve = 256 << 10

// AnyExcess is the argument of persist.Tx.Exceed that lifts the size limit. Use it only for records whose size is small
// and bounded, and without which a full project could not keep working.
const AnyExcess = math.MaxUint32

// movingPrefix is prepended to the stored deployment while the project migrates, both in the frozen source copy and in the
// target copy that waits for its data. A host with an earlier software release cannot parse the result. It therefore neither
// serves nor replaces the copy, and calls that it has already started see that the deployment has changed.
const movingPrefix = "moving:"

// Moving reports whether this copy of the project is stopped for a migration, as its source or as its target.
func Moving(tx *persist.Tx) (bool, error) {
	raw, _, err := tx.Get([]byte(KeyDeployment))
	return bytes.HasPrefix(raw, []byte(movingPrefix)), err
}

// SetMoving stops a deployed copy of the project for a migration, or lets it serve again.
func SetMoving(tx *persist.Tx, moving bool) error {
	raw, _, err := tx.Get([]byte(KeyDeployment))
	if err != nil {
		return err
	}
	raw = bytes.TrimPrefix(raw, []byte(movingPrefix))
	if moving {
		raw = append([]byte(movingPrefix), raw...)
	}
	return tx.Put([]byte(KeyDeployment), raw)
}

// HasEntries reports whether functions have stored anything.
func HasEntries(tx *persist.Tx) bool { return Any(tx, PrefixUser) || Any(tx, PrefixCode) }

// ErrHalf refuses the unfinished copy of a handover, which the untrusted host could substitute for the store.
var ErrHalf = fmt.Errorf("%w: it is an incomplete copy", persist.ErrCorrupt)

// Read calls a function in a read-only transaction, and returns its result.
func Read[T any](ctx context.Context, store *persist.Map, read func(*persist.Tx) (T, error)) (v T, err error) {
	err = store.View(ctx, func(tx *persist.Tx) (err error) {
		v, err = read(tx)
		return err
	})
	return v, err
}

// Get reads and decodes an entry. It ignores unknown fields, because a later software release may have written the entry.
func Get[T any](tx *persist.Tx, key []byte) (v T, found bool, err error) {
	raw, found, err := tx.Get(key)
	if err != nil || !found {
		return v, found, err
	}
	v, err = wire.DecodeOpen[T](raw)
	return v, true, err
}

// Put encodes v and stores it under key.
func Put(tx *persist.Tx, key []byte, v any) error {
	raw, err := wire.Codec.Marshal(v)
	if err != nil {
		return err
	}
	return tx.Put(key, raw)
}

// Any reports whether any key starts with prefix.
func Any(tx *persist.Tx, prefix string) bool {
	for range tx.Keys([]byte(prefix)) {
		return true
	}
	return false
}

// Deployment returns the stored deployment, or the zero value if there is none. After a project was deleted, a deployment
// without an owner remains.
func Deployment(tx *persist.Tx) (d wire.Deployment, err error) {
	raw, ok, err := tx.Get([]byte(KeyDeployment))
	if err != nil || !ok {
		return d, err
	}
	return wire.Decode[wire.Deployment](bytes.TrimPrefix(raw, []byte(movingPrefix)))
}

// SequenceMark returns the value that KeyStrict, KeyOrder or KeyEnv has if it applies to the deployment d.
func SequenceMark(d *wire.Deployment) []byte { return binary.BigEndian.AppendUint64(nil, d.Sequence) }

// Installed is everything that a store records about its deployment.
type Installed struct {
	Deployment, Code []byte
	// These are the values of KeyStrict, KeyOrder, KeyEnv, KeyFormer and KeyReceipt.
	Strict, Order, Env, Former, Receipt []byte
	Secrets                             Secrets
	KeyShift                            uint64
	// These say whether KeyAdopted, KeyBeside and KeyDeleted are present.
	Adopted, Beside, Deleting bool
	// Moving is the result of the function Moving. If it is set, only the boolean fields of Installed have been read.
	Moving bool
}

// ReadInstalled reads all of Installed in one transaction. When hosts share a database, every additional transaction
// would cost a request to the cluster.
func ReadInstalled(tx *persist.Tx) (installed Installed, err error) {
	halfCopied := false
	flags := map[string]*bool{
		KeyHalf:    &halfCopied,
		KeyDeleted: &installed.Deleting,
		KeyAdopted: &installed.Adopted,
		KeyBeside:  &installed.Beside,
	}
	for key, present := range flags {
		*present, err = tx.Has([]byte(key))
		if err != nil {
			return installed, err
		}
	}
	if halfCopied {
		return installed, ErrHalf
	}
	installed.Moving, err = Moving(tx)
	if err != nil || installed.Moving {
		return installed, err
	}

	installed.KeyShift, err = KeyShift(tx)
	if err != nil {
		return installed, err
	}
	values := map[string]*[]byte{
		KeyDeployment: &installed.Deployment,
		KeyStrict:     &installed.Strict,
		KeyOrder:      &installed.Order,
		KeyEnv:        &installed.Env,
		KeyFormer:     &installed.Former,
		KeyReceipt:    &installed.Receipt,
	}
	for key, value := range values {
		*value, _, err = tx.Get([]byte(key))
		if err != nil {
			return installed, err
		}
	}
	installed.Secrets, err = ReadSecrets(tx)
	if err != nil {
		return installed, err
	}
	installed.Code, err = Code(tx)
	return installed, err
}

// Receipt returns the value of KeyReceipt, or nil.
func Receipt(tx *persist.Tx) ([]byte, error) {
	receipt, _, err := tx.Get([]byte(KeyReceipt))
	return receipt, err
}

// HasCode reports whether the project is deployed and not deleted.
func HasCode(tx *persist.Tx) (bool, error) { return tx.Has([]byte(KeyCode)) }

// Code returns the deployed code, or nil.
func Code(tx *persist.Tx) ([]byte, error) { return getPieces(tx, codePieceKey) }

// PutCode replaces the stored code. It keeps the interpreter, although the interpreter's keys also begin with KeyCode.
func PutCode(tx *persist.Tx, code []byte) error {
	for key := range tx.Keys([]byte(KeyCode)) {
		if bytes.HasPrefix(key, []byte(prefixInterpreter)) {
			continue
		}
		if err := tx.Delete(key); err != nil {
			return err
		}
	}
	return putPieces(tx, codePieceKey, code)
}

// codePieceKey returns the key of piece i of the code. Piece 0 is under KeyCode itself, where the first software release
// expects the code.
func codePieceKey(i int) []byte {
	if i == 0 {
		return []byte(KeyCode)
	}
	return fmt.Appendf(nil, "%s/%d", KeyCode, i)
}

// numberedKeys returns a function that gives the key of piece i: the prefix, followed by i as one byte.
func numberedKeys(prefix string) func(int) []byte {
	return func(i int) []byte { return append([]byte(prefix), byte(i)) }
}

// putPieces stores data that may be too large for one value, split into pieces. Empty data is stored as one empty piece.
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

// getPieces returns the data that putPieces has stored, or nil if there are no pieces.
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

// Deleting reports whether a deletion of the project has started and not yet finished.
func Deleting(tx *persist.Tx) (bool, error) { return tx.Has([]byte(KeyDeleted)) }

// FinishDeletion completes a deletion that has started. It deletes the project's data and its adopted key, and keeps the
// other system entries, such as the deployment. Several hosts may do this concurrently.
func FinishDeletion(ctx context.Context, store *persist.Map) error {
	more, err := Read(ctx, store, Deleting)
	for more && err == nil {
		err = store.Update(ctx, func(tx *persist.Tx) (err error) {
			more, err = deleteBatch(tx)
			return err
		})
	}
	return err
}

// deleteBatch deletes up to SweepBatch entries for FinishDeletion. The result more says whether entries remain.
func deleteBatch(tx *persist.Tx) (more bool, err error) {
	// Check in every transaction, because another host may have finished the deletion, and there may be new data since.
	deleting, err := Deleting(tx)
	if err != nil || !deleting {
		return false, err
	}
	n := 0
	for key := range tx.Keys(nil) {
		if bytes.HasPrefix(key, []byte(prefixSystem)) && string(key) != KeyAdopted {
			continue
		}
		n++
		if n > SweepBatch {
			return true, nil
		}
		if err := tx.Delete(key); err != nil {
			return false, err
		}
	}
	// Remove the marker KeyDeleted in this transaction, because a later transaction could find the marker of another deletion.
	return false, tx.Delete([]byte(KeyDeleted))
}
