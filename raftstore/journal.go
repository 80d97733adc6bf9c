package raftstore

import (
	"bytes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/canonical"
	"github.com/claviger/claviger/internal/monotonic"
)

// ArchiveKeySize is the length of an archive key in bytes.
const ArchiveKeySize = chacha20poly1305.KeySize

// Archive stores the encrypted records of one boot, in order. A running store never reads it. Append may buffer, and
// must not retain the record. Sync returns once all records appended so far are durable. A failed call stops the store.
// Calls are never concurrent.
//
// An archive is trimmed from the front. Cut marks a position between two records, and a later Drop removes everything
// before the last Cut. The store calls Drop only when the records synced since that Cut suffice for a recovery. A
// failed Drop only wastes space, and does not by itself stop the store.
type Archive interface {
	Append(record []byte) error
	Sync() error
	Cut() error
	Drop() error
	Close() error
}

// Chain identifies the boot to which a journal belongs. It is part of the associated data of every record.
type Chain struct {
	ClusterID [32]byte
	Epoch     uint64
	Server    ServerID
}

const (
	journalLabel    = "claviger/archive/v1"
	checkpointLabel = "claviger/archive-checkpoint/v1"
	sealOverhead    = chacha20poly1305.NonceSizeX + chacha20poly1305.Overhead
)

// sealer encrypts records and tracks the position in their hash chain. A record's associated data is (label, cluster,
// epoch, server, sequence number, hash of the previous encrypted record), so it decrypts only at its own position. A
// checkpoint is the exception. It carries the sequence number and hash as content instead, so it can be decrypted
// without its predecessors and gives its position in the chain.
type sealer struct {
	aead  cipher.AEAD
	chain Chain
	seq   uint64   // sequence number of the next record, starting at 1
	prev  [32]byte // hash of the previous encrypted record

	markKey secret.Key // if it is zero, no record gets an epoch mark
	buffer  []byte     // holds the result of sealFor
}

func newSealer(key secret.Key, chain Chain) (*sealer, error) {
	if key.IsZero() || key.Len() != ArchiveKeySize {
		return nil, fmt.Errorf("%w: the archive key must have %d bytes", ErrConfig, ArchiveKeySize)
	}
	raw := key.Reveal()
	defer clear(raw)
	aead, err := chacha20poly1305.NewX(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: archive key: %w", ErrConfig, err)
	}
	s := &sealer{aead: aead, chain: chain, seq: 1}
	s.prev = sha256.Sum256(s.associatedData()) // the first record has no predecessor, so it is chained to a hash of the chain's identity
	return s, nil
}

// associatedData returns the associated data of the next record. The fields after the label have fixed widths, so no two
// positions have the same data.
func (s *sealer) associatedData() []byte {
	b := s.chainPrefix(journalLabel)
	b = binary.BigEndian.AppendUint64(b, s.seq)
	return append(b, s.prev[:]...)
}

// chainPrefix returns the part of the associated data that identifies the chain, independent of the position.
func (s *sealer) chainPrefix(label string) []byte {
	// The capacity also covers the sequence number and the hash that associatedData appends.
	const sizeAfterLabel = 1 + 32 + 8 + 32 + 8 + 32 // separator, cluster, epoch, server, sequence number, hash
	b := make([]byte, 0, len(label)+sizeAfterLabel)
	b = append(b, label...)
	b = append(b, 0)
	b = append(b, s.chain.ClusterID[:]...)
	b = binary.BigEndian.AppendUint64(b, s.chain.Epoch)
	return append(b, s.chain.Server[:]...)
}

func (s *sealer) advanceChain(sealed []byte) {
	s.prev = sha256.Sum256(sealed)
	s.seq++
}

// checkpointRecord returns a record of the current position in the chain.
func (s *sealer) checkpointRecord() Record {
	return Record{Kind: RecordCheckpoint, Index: s.seq, Data: bytes.Clone(s.prev[:])}
}

// sealFor encrypts the next record with the given associated data, and advances the chain. The result is the nonce followed
// by the ciphertext. If markKey is set and an archive can begin with this record, the end of the nonce is replaced by a
// mark; see epochMark. The next call overwrites the result.
func (s *sealer) sealFor(plain, associated []byte) []byte {
	s.buffer = slices.Grow(s.buffer[:0], sealOverhead+len(plain))
	out := s.buffer[:chacha20poly1305.NonceSizeX]
	rand.Read(out) // never fails: crypto/rand ends the process instead
	canBeginArchive := s.seq == 1 || bytes.HasPrefix(associated, []byte(checkpointLabel))
	if canBeginArchive && !s.markKey.IsZero() {
		copy(out[markRandom:], epochMark(s.markKey, s.chain, out))
	}
	out = s.aead.Seal(out, out, plain, associated) // out holds only the nonce, and the ciphertext is appended to it
	s.advanceChain(out)
	return out
}

// RecordKind is the type of a journal record.
type RecordKind uint8

// The kinds of journal records.
const (
	RecordLog      RecordKind = 1 // a log entry was stored: Index, Term, Type, Data
	RecordDelete   RecordKind = 2 // log entries Index to End were deleted
	RecordTerm     RecordKind = 3 // the current term became Term
	RecordVote     RecordKind = 4 // in Term the vote went to the server address in Data
	RecordSnapshot RecordKind = 5 // starts a snapshot at Index and Term that is End bytes long; Data is its configuration
	RecordChunk    RecordKind = 6 // the next bytes of the latest snapshot; other records may come between its chunks
	// RecordCheckpoint has sequence number Index, and follows a record with the hash Data. It is followed by everything
	// that a recovery needs: the term, the vote, the log after the snapshot, and the snapshot. A trimmed archive begins
	// with a checkpoint. It proves only that this server wrote it.
	RecordCheckpoint RecordKind = 7
)

// An index can appear in several RecordLog records. If a later record has the same term, it repeats the same entry after a
// checkpoint. A reader must then leave its log unchanged, because the archive may end before the following entries are
// repeated too. If the later record has a different term, it replaces that entry and all following ones.

// Record is a decrypted journal record. Each RecordKind documents the fields that it uses.
type Record struct {
	_     struct{} `cbor:",toarray"`
	Kind  RecordKind
	Index uint64
	End   uint64
	Term  uint64
	Type  uint8
	Data  []byte
}

// journal encrypts records and writes them to the archive. The first failure is final: it trips the fence, which stops the
// store, and every later call fails.
type journal struct {
	mu            diskLock // guards the fields below; held across archive calls to keep the chain in order
	seal          *sealer
	archive       Archive
	fence         *fence
	observeWrite  func(time.Duration) // receives the duration of each write; may be nil
	syncScheduled bool                // a call of syncPending has been started
	work          sync.WaitGroup

	records, bytes atomic.Uint64 // totals; atomic because mu may be held during a disk stall

	lockedAt atomic.Pointer[time.Time] // nil while mu is free
}

func (j *journal) lock() {
	j.mu.Lock()
	j.lockedAt.Store(new(monotonic.Now()))
}

func (j *journal) unlock() {
	j.lockedAt.Store(nil)
	j.mu.Unlock()
}

func (j *journal) tripFence(op string, err error) error {
	e := &ArchiveError{Op: op, Err: err}
	j.fence.trip(e)
	return e
}

// writeAndSync appends recs in order and makes them durable before it returns.
func (j *journal) writeAndSync(recs ...Record) error {
	j.lock()
	defer j.unlock()
	start := monotonic.Now()
	if err := j.appendAll(recs); err != nil {
		return err
	}
	return j.syncSince(start)
}

// writeAsync appends recs in order, and syncs them in the background; see unsyncedWrites. It waits for the previous sync,
// which gives further entries time to form a batch.
func (j *journal) writeAsync(recs ...Record) error {
	j.lock()
	defer j.unlock()
	if err := j.appendAll(recs); err != nil {
		return err
	}
	j.fence.unsynced.recordWrite()
	if !j.syncScheduled {
		j.syncScheduled = true
		j.work.Go(j.syncPending)
	}
	return nil
}

// syncPending syncs the records of writeAsync, unless another write has done so meanwhile.
func (j *journal) syncPending() {
	j.lock()
	defer j.unlock()
	j.syncScheduled = false
	if since := j.fence.unsynced.since.Load(); since != nil && j.fence.check() == nil {
		_ = j.syncSince(*since) // a failure trips the fence
	}
}

// appendAll appends recs without syncing. The caller holds mu.
func (j *journal) appendAll(recs []Record) error {
	if err := j.fence.check(); err != nil {
		return err
	}
	for i := range recs {
		if err := j.appendRecord(&recs[i], j.seal.associatedData()); err != nil {
			return err
		}
	}
	return nil
}

// syncSince syncs and records the duration of a write that began at start. The caller holds mu.
func (j *journal) syncSince(start time.Time) error {
	err := j.syncArchive()
	if j.observeWrite != nil {
		j.observeWrite(time.Since(start))
	}
	return err
}

// appendRecord encrypts and appends one record. The caller holds mu.
func (j *journal) appendRecord(r *Record, associated []byte) error {
	var sealed []byte
	err := codec.WithEncoding(r, func(plain []byte) { sealed = j.seal.sealFor(plain, associated) })
	if err != nil {
		return j.tripFence("append", err)
	}
	if err := j.archive.Append(sealed); err != nil {
		return j.tripFence("append", err)
	}
	j.records.Add(1)
	j.bytes.Add(uint64(len(sealed)))
	return nil
}

// syncArchive makes all appended records durable. The caller holds mu.
func (j *journal) syncArchive() error {
	if err := j.archive.Sync(); err != nil {
		return j.tripFence("sync", err)
	}
	j.fence.unsynced.recordSync()
	return nil
}

// writeCheckpoint cuts the archive and begins the new part with a checkpoint and recs.
func (j *journal) writeCheckpoint(recs ...Record) error {
	j.lock()
	defer j.unlock()
	if err := j.fence.check(); err != nil {
		return err
	}
	if err := j.archive.Cut(); err != nil {
		return j.tripFence("cut", err)
	}
	checkpoint := j.seal.checkpointRecord()
	if err := j.appendRecord(&checkpoint, j.seal.chainPrefix(checkpointLabel)); err != nil {
		return err
	}
	for i := range recs {
		if err := j.appendRecord(&recs[i], j.seal.associatedData()); err != nil {
			return err
		}
	}
	return j.syncArchive()
}

// trimArchive syncs, and then drops everything before the last checkpoint. A failed sync (err) stops the
// store. A failed drop (trimErr) does not.
func (j *journal) trimArchive() (trimErr, err error) {
	j.lock()
	defer j.unlock()
	if err := j.fence.check(); err != nil {
		return nil, err
	}
	if err := j.syncArchive(); err != nil {
		return nil, err
	}
	return j.archive.Drop(), nil
}

// close syncs and closes the archive. No write may follow.
func (j *journal) close() error {
	j.work.Wait()
	j.lock()
	defer j.unlock()
	return errors.Join(j.archive.Sync(), j.archive.Close())
}

func (j *journal) totals() (records, bytes uint64) { return j.records.Load(), j.bytes.Load() }

// ErrRecord means that an encrypted record is not the next one in its chain.
var ErrRecord = errors.New("raftstore: the record does not continue the hash chain: records were changed, reordered or removed, or belong to another server")

// Opener decrypts the records of one archive in order, for recovery and tests. A running store never uses it. It proves the
// integrity and order of the records, but not that they are current: a truncated archive decrypts without an error.
type Opener struct {
	seal  *sealer
	begin uint64 // sequence number of the first record opened; 0 until then
}

// NewOpener returns an Opener for a chain. The first record that it is given must be the first of the chain, or a checkpoint.
func NewOpener(key secret.Key, chain Chain) (*Opener, error) {
	s, err := newSealer(key, chain)
	if err != nil {
		return nil, err
	}
	return &Opener{seal: s}, nil
}

// Open decrypts the next record. If it fails with ErrRecord, the position in the chain does not change.
func (o *Opener) Open(sealed []byte) (Record, error) {
	if len(sealed) < sealOverhead {
		return Record{}, ErrRecord
	}
	r, err := o.openAs(sealed, o.seal.associatedData())
	if err == nil && r.Kind == RecordCheckpoint {
		return Record{}, ErrRecord // a checkpoint must use the checkpoint's associated data
	}
	if err != nil { // not an ordinary record at this position, but it may be a checkpoint
		r, err = o.openCheckpoint(sealed)
		if err != nil {
			return Record{}, err
		}
	}
	if o.begin == 0 {
		o.begin = o.seal.seq
	}
	o.seal.advanceChain(sealed)
	return r, nil
}

func (o *Opener) openAs(sealed, associated []byte) (Record, error) {
	nonce, ciphertext := sealed[:chacha20poly1305.NonceSizeX], sealed[chacha20poly1305.NonceSizeX:]
	plain, err := o.seal.aead.Open(nil, nonce, ciphertext, associated)
	if err != nil {
		return Record{}, ErrRecord
	}
	var r Record
	if err := decodeCBOR(plain, &r); err != nil {
		return Record{}, fmt.Errorf("%w: %w", ErrRecord, err)
	}
	return r, nil
}

// openCheckpoint decrypts a checkpoint. As the first record, it sets the position in the chain. Later, it must match the
// current position.
func (o *Opener) openCheckpoint(sealed []byte) (Record, error) {
	r, err := o.openAs(sealed, o.seal.chainPrefix(checkpointLabel))
	if err != nil {
		return Record{}, err
	}
	if r.Kind != RecordCheckpoint || r.Index == 0 || len(r.Data) != sha256.Size {
		return Record{}, ErrRecord
	}
	if o.begin == 0 {
		o.seal.seq = r.Index
		o.seal.prev = [32]byte(r.Data)
	}
	if r.Index != o.seal.seq || [32]byte(r.Data) != o.seal.prev {
		return Record{}, ErrRecord
	}
	return r, nil
}

// Begin returns the sequence number of the first record that was opened. That is 1, or the number of a checkpoint if the archive
// has been trimmed. It returns 0 if no record has been opened.
func (o *Opener) Begin() uint64 { return o.begin }

// Head returns the sequence number and the hash of the last record that was opened.
func (o *Opener) Head() (sequence uint64, hash [32]byte) { return o.seal.seq - 1, o.seal.prev }

// maxArrayElements bounds the arrays in a record or a message.
const maxArrayElements = 1024

var codec = canonical.NewWithNull(maxArrayElements)

// decodeCBOR decodes data that the channel or the AEAD has already authenticated.
func decodeCBOR(b []byte, v any) error { return codec.UnmarshalAny(b, v) }
