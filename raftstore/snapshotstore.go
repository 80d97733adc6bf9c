package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

var errSnapshotGone = errors.New("raftstore: a newer snapshot has replaced this one")

// snapshotStore keeps the newest snapshot of this boot in memory, and writes it to the archive. Unlike raft's in-memory
// store, it exposes only complete snapshots, and never an older one after a newer one.
type snapshotStore struct {
	journal *journal
	members *members
	logs    *logStore
	stable  *stableStore
	warn    func(msg string, attrs ...any)

	publishLock diskLock // one snapshot goes to the archive at a time
	mu          sync.Mutex
	meta        *raft.SnapshotMeta
	data        snapshotChunks
}

var _ raft.SnapshotStore = (*snapshotStore)(nil)

// Create begins a snapshot; it becomes visible when the sink is closed.
func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64,
	configuration raft.Configuration, configurationIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	if version != 1 {
		return nil, fmt.Errorf("raftstore: unsupported snapshot version %d", version)
	}
	if s.logs.isCandidate() {
		return nil, errCampaigning
	}
	return &snapshotSink{store: s, meta: raft.SnapshotMeta{
		Version:            version,
		ID:                 fmt.Sprintf("%d-%d", term, index),
		Index:              index,
		Term:               term,
		Configuration:      configuration,
		ConfigurationIndex: configurationIndex,
	}}, nil
}

// List returns the newest snapshot, if there is one.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.meta == nil {
		return nil, nil
	}
	meta := *s.meta
	return []*raft.SnapshotMeta{&meta}, nil
}

// Open reads the newest snapshot.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.meta == nil || s.meta.ID != id {
		return nil, nil, errSnapshotGone
	}
	meta := *s.meta
	return &meta, io.NopCloser(s.data.newReader()), nil
}

// publishSnapshot archives a complete snapshot and then makes it visible. The snapshot starts a new part of the archive, with
// everything that a recovery needs. Once that is durable, earlier parts are dropped, so the archive is bounded like the
// log.
func (s *snapshotStore) publishSnapshot(meta raft.SnapshotMeta, data snapshotChunks) error {
	s.publishLock.Lock()
	defer s.publishLock.Unlock()
	if s.newestIndex() > meta.Index {
		// A newer snapshot was received meanwhile, so raft must not record this older one as its latest. If it did, then as leader
		// it would not find the entries between the two, and would resend its snapshot forever.
		return errSnapshotGone
	}

	if err := s.writeCheckpoint(meta.Index, meta.Term); err != nil {
		return err
	}
	if err := s.archiveSnapshot(meta, data); err != nil {
		return err
	}
	trimErr, err := s.journal.trimArchive()
	if err != nil {
		return err
	}
	if trimErr != nil {
		s.warn("the archive could not be trimmed and will keep growing", "reason", trimErr)
	}

	s.mu.Lock()
	s.meta = &meta
	s.data = data
	s.mu.Unlock()
	s.members.applyConfiguration(meta.ConfigurationIndex, meta.Configuration)
	return nil
}

func (s *snapshotStore) newestIndex() uint64 {
	index, _ := s.newestIndexAndSize()
	return index
}

// newestIndexAndSize returns the index and the size of the newest snapshot, or zeros if there is none.
func (s *snapshotStore) newestIndexAndSize() (index uint64, size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.meta == nil {
		return 0, 0
	}
	return s.meta.Index, s.meta.Size
}

// endsInTerm reports whether the last entry of the newest snapshot has that term.
func (s *snapshotStore) endsInTerm(term uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.meta != nil && s.meta.Term == term
}

// writeCheckpoint starts a new part of the archive for the snapshot at (index, term). That part begins with the current term,
// the vote, and the log after the snapshot. The stable store and the log store are both locked, so that these are consistent.
func (s *snapshotStore) writeCheckpoint(index, term uint64) error {
	s.stable.mu.Lock()
	defer s.stable.mu.Unlock()
	s.logs.writeLock.Lock()
	defer s.logs.writeLock.Unlock()
	s.logs.recordSnapshot(index)
	recs := append(s.stable.checkpointRecords(), s.logs.recordsAfter(index, term)...)
	return s.journal.writeCheckpoint(recs...)
}

// archiveSnapshot writes the snapshot a few chunks at a time, so that a large snapshot does not block writes to the log. Other
// records may therefore come between its chunks.
func (s *snapshotStore) archiveSnapshot(meta raft.SnapshotMeta, data snapshotChunks) error {
	const chunksAtOnce = 4 // a commit waits for one such write at most
	for part := range slices.Chunk(snapshotRecords(&meta, data), chunksAtOnce) {
		if err := s.journal.writeAndSync(part...); err != nil {
			return err
		}
	}
	return nil
}

func snapshotRecords(meta *raft.SnapshotMeta, data snapshotChunks) []Record {
	recs := []Record{{
		Kind:  RecordSnapshot,
		Index: meta.Index,
		Term:  meta.Term,
		End:   uint64(meta.Size),
		Data:  raft.EncodeConfiguration(meta.Configuration),
	}}
	for _, piece := range data {
		recs = append(recs, Record{Kind: RecordChunk, Data: piece})
	}
	return recs
}

// snapshotChunks is an in-memory snapshot, in chunks of chunkSize of which the last may be shorter. A single growing slice
// would be copied repeatedly, and need twice the memory each time.
type snapshotChunks [][]byte

func (p *snapshotChunks) appendBytes(b []byte) {
	for len(b) > 0 {
		last := len(*p) - 1
		if last < 0 || len((*p)[last]) == chunkSize { // there is no chunk yet, or the last one is full
			*p = append(*p, make([]byte, 0, chunkSize))
			last++
		}
		n := min(len(b), chunkSize-len((*p)[last]))
		(*p)[last] = append((*p)[last], b[:n]...)
		b = b[n:]
	}
}

func (p snapshotChunks) newReader() io.Reader {
	readers := make([]io.Reader, len(p))
	for i, piece := range p {
		readers[i] = bytes.NewReader(piece)
	}
	return io.MultiReader(readers...)
}

type snapshotSink struct {
	store  *snapshotStore
	meta   raft.SnapshotMeta
	data   snapshotChunks
	closed bool
}

func (s *snapshotSink) Write(p []byte) (int, error) {
	if s.closed {
		return 0, io.ErrClosedPipe
	}
	if s.meta.Size+int64(len(p)) > snapshotLimit {
		return 0, fmt.Errorf("raftstore: the snapshot is larger than %d bytes", snapshotLimit)
	}
	s.data.appendBytes(p)
	s.meta.Size += int64(len(p))
	return len(p), nil
}

func (s *snapshotSink) ID() string { return s.meta.ID }

// Close archives and publishes the snapshot.
func (s *snapshotSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	return s.store.publishSnapshot(s.meta, s.data)
}

// Cancel discards the snapshot.
func (s *snapshotSink) Cancel() error {
	s.closed = true
	s.data = nil
	return nil
}
