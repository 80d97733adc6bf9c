package snapshot

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// ErrShortArchive says that the copy of a node's archive lacks records that the node has logged.
var ErrShortArchive = errors.New("its archive ends before its log")

// Progress is how far a node's log has come, according to its metrics. Every release with a management API has them.
type Progress struct {
	Applied    uint64 // the last Raft index that the node has applied
	Compacted  uint64 // the last index in its Raft snapshot; 0 if it has none, and so has never trimmed its archive
	StateBytes uint64 // the size of that Raft snapshot
	Records    uint64 // how many records it has passed to its archive since it started
}

// ParseProgress reads a node's metrics. The caller bounds their size.
func ParseProgress(metrics io.Reader) (Progress, error) {
	var p Progress
	missing := map[string]*uint64{
		"claviger_raft_applied_index":         &p.Applied,
		"claviger_raft_snapshot_index":        &p.Compacted,
		"claviger_raft_snapshot_bytes":        &p.StateBytes,
		"claviger_raft_archive_records_total": &p.Records,
	}
	lines := bufio.NewReader(metrics)
	for len(missing) > 0 {
		line, err := lines.ReadString('\n') // fails for a line that the host has cut short
		if err != nil {
			return Progress{}, fmt.Errorf("read the Raft metrics: %w", err)
		}
		name, text, _ := strings.Cut(strings.TrimSpace(line), " ")
		field := missing[name]
		if field == nil {
			continue
		}
		value, err := strconv.ParseFloat(text, 64) // large values have an exponent
		if err != nil {
			return Progress{}, fmt.Errorf("%s: %w", name, err)
		}
		*field = uint64(value)
		delete(missing, name)
	}
	return p, nil
}

// CheckCopy returns ErrShortArchive if the copy of a node's files in dir has too few records to reach p. The copy must
// have been made after p was read. If the node has trimmed its archive in between, the caller must repeat both.
//
// Records are encrypted, so CheckCopy can only count them. Position.CheckReached judges the decrypted history.
func (p Progress) CheckCopy(dir string, server api.ID) error {
	var count, longest uint64
	for _, archive := range findArchives(dir, "data/", server) {
		for record, err := range file.Records(filepath.Join(dir, archive)) {
			if err != nil {
				return fmt.Errorf("%w: %w", ErrShortArchive, err)
			}
			count++
			longest = max(longest, uint64(len(record)))
		}
	}
	if count == 0 {
		return fmt.Errorf("%w: the archive is empty", ErrShortArchive)
	}
	if needed := p.countNeededRecords(longest); count < needed {
		return fmt.Errorf("%w: it has %d of at least %d records", ErrShortArchive, count, needed)
	}
	return nil
}

// countNeededRecords returns the fewest records that a whole archive can have, given the size of its longest one. The
// number is exact until the archive is trimmed. From then on, it omits records such as terms, votes and deletions.
func (p Progress) countNeededRecords(longest uint64) uint64 {
	if p.Compacted == 0 {
		return max(p.Records, p.Applied)
	}
	const checkpointAndHeader = 2 // see raftstore.RecordCheckpoint and raftstore.RecordSnapshot
	chunks := (p.StateBytes + longest - 1) / longest
	entries := max(p.Applied, p.Compacted) - p.Compacted
	return checkpointAndHeader + chunks + entries
}
