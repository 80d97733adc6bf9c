package journal

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const (
	// Suffix ends the file name of a journal.
	Suffix = ".journal"

	formatVersion = 1
	maxFile       = 128 << 20 // bytes; an entry usually takes 1 to 2 KiB
	maxDamage     = 1000      // lines; a file with more is not a journal, and each line would cost an error
)

// Entry has at most one of Statement, Secret, Operator, Recovery and Skip. The entry of a bootstrap has none.
type Entry struct {
	Cluster api.ID    `json:"cluster"`
	Time    time.Time `json:"time,omitzero"`

	// The cluster had reached at least this position when the entry was written.
	Epoch   uint64 `json:"epoch,omitempty"`
	Index   uint64 `json:"index,omitempty"`    // in the Raft log
	LogSize uint64 `json:"log_size,omitempty"` // of the transparency log

	Done    bool `json:"done,omitempty"`    // the cluster has carried the statement out
	Refused bool `json:"refused,omitempty"` // the cluster has refused it

	Policy     api.ID   `json:"policy,omitzero"`
	Statement  string   `json:"statement,omitempty"`  // a govern.Statement
	Secret     string   `json:"secret,omitempty"`     // a govern.SecretStatement
	Signatures [][]byte `json:"signatures,omitempty"` // of either
	Number     uint64   `json:"number,omitempty"`     // position in the policy's history
	Generation uint64   `json:"generation,omitempty"` // the root of a creation or rotation
	RootID     api.ID   `json:"root_id,omitzero"`     // the id of that root

	Operator []byte         `json:"operator,omitempty"` // an api.AdminStatement
	Recovery []byte         `json:"recovery,omitempty"` // an api.RecoveryStatement
	Command  []string       `json:"command,omitempty"`  // the arguments that make the operators' statement
	Says     []string       `json:"says,omitempty"`
	Proof    []api.Approval `json:"proof,omitempty"` // an operator's signature of this entry

	Skip api.ID `json:"skip,omitzero"` // the hash of a lost statement that the key's owner will not repeat

	Origin string `json:"-"` // file and line, for messages
}

type line struct {
	Version int             `json:"version"`
	SHA256  api.ID          `json:"sha256"`
	Entry   json.RawMessage `json:"entry"`
}

// At begins an entry at the cluster's current position.
func At(c *api.Cluster, now time.Time) Entry {
	return Entry{Cluster: c.ClusterID, Time: now.UTC(), Epoch: c.Epoch, LogSize: c.LogSize}
}

// Signers verifies the signatures of a policy statement or a secret.
func (e *Entry) Signers() (keys []govern.Key, err error) {
	for _, signature := range e.Signatures {
		key, err := govern.Verify([]byte(e.Statement+e.Secret), signature)
		if err != nil {
			return nil, fmt.Errorf("%s was edited: %w", e.Origin, err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// Paths returns the journals of keys. A link to a key and its .pub file share the key's journal. A key from a pipe has none.
func Paths(keys ...string) (paths []string) {
	for _, key := range keys {
		real, err := filepath.EvalSymlinks(key)
		if info, _ := os.Stat(real); err == nil && info != nil && info.Mode().IsRegular() {
			paths = append(paths, strings.TrimSuffix(real, ".pub")+Suffix)
		}
	}
	return paths
}

// PathsToWrite is Paths, with a warning for each key that has no journal.
func PathsToWrite(s *cli.Streams, keys ...string) []string {
	paths := Paths(keys...)
	if len(paths) < len(keys) {
		s.Notice("warning: a --key is not a regular file, so it has no journal for 'claviger repair'")
	}
	return paths
}

// Encode returns entries as the lines of a journal.
func Encode(entries ...Entry) (text []byte) {
	for _, e := range entries {
		raw, _ := json.Marshal(e) // no field can fail
		raw, _ = json.Marshal(line{formatVersion, sha256.Sum256(raw), raw})
		text = append(append(text, raw...), '\n')
	}
	return text
}

// Append adds entries to journals. A failure only causes a warning, because a journal must never prevent a revocation.
func Append(s *cli.Streams, paths []string, entries ...Entry) {
	for _, path := range paths {
		if err := appendLines(path, Encode(entries...)); err != nil {
			s.Notice(fmt.Sprintf("warning: the journal was not written, so 'claviger repair' will not know this statement: %v", err))
		}
	}
}

// appendLines uses a single write, so that the lines of concurrent commands do not mix.
func appendLines(path string, text []byte) error {
	if len(text) == 0 {
		return nil
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() > 0 {
		first, last := make([]byte, 4), make([]byte, 1)
		if n, _ := f.ReadAt(first, 0); bytes.Contains(first[:n], []byte{0}) {
			return fmt.Errorf("%s is not in UTF-8", path)
		}
		if _, _ = f.ReadAt(last, info.Size()-1); last[0] != '\n' { // a torn line must not damage the next one
			text = append([]byte{'\n'}, text...)
		}
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Sync(), durable.SyncDir(filepath.Dir(path)))
}

// Read returns the intact entries of a journal, and an error for each line that it cannot use.
func Read(s *cli.Streams, path string) (entries []Entry, damage []error, err error) {
	raw, err := s.ReadFile(path, maxFile)
	if err != nil {
		return nil, nil, err
	}
	if text, err := textfile.Text(raw); err == nil { // otherwise the lines beside the invalid bytes still count
		raw = text
	}
	number := 0
	for text := range bytes.Lines(raw) {
		number++
		if len(bytes.TrimSpace(text)) == 0 {
			continue
		}
		if len(damage) == maxDamage {
			return nil, nil, fmt.Errorf("%s is not a journal: more than %d of its lines are not valid entries; check the file's name", path, maxDamage)
		}
		var l line
		e := Entry{Origin: fmt.Sprintf("%s, line %d", path, number)}
		switch {
		case json.Unmarshal(text, &l) != nil || l.Version == 0:
			damage = append(damage, fmt.Errorf("%s is truncated, or is not a valid journal entry", e.Origin))
		case l.Version != formatVersion:
			damage = append(damage, fmt.Errorf("%s needs a later release of claviger", e.Origin))
		case sha256.Sum256(l.Entry) != l.SHA256 || json.Unmarshal(l.Entry, &e) != nil:
			damage = append(damage, fmt.Errorf("%s was edited: its checksum is wrong", e.Origin))
		default:
			entries = append(entries, e)
		}
	}
	return entries, damage, nil
}

// ReadIntact returns what journals know of a cluster. It ignores missing files, and warns of other problems.
func ReadIntact(s *cli.Streams, paths []string, cluster api.ID) (all []Entry) {
	for _, path := range paths {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		entries, damage, err := Read(s, path)
		if err = append(damage, err)[0]; err != nil {
			s.Notice(fmt.Sprintf("warning: the journal is incomplete: %v", err))
		}
		for _, e := range entries {
			if e.Cluster == cluster {
				all = append(all, e)
			}
		}
	}
	return all
}
