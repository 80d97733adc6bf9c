package journal

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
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
	// Suffix is the extension of a journal's file name.
	Suffix = ".journal"

	formatVersion   = 1
	maxFile         = 128 << 20 // bytes; an entry usually takes 1 to 2 KiB
	maxDamagedLines = 1000      // a file with more is not a journal; this also limits the number of errors kept
)

// Entry is one record in a journal. At most one of Statement, Secret, Operator, Recovery, Skip, Applied and GivenUp is set. In the entry that
// records a cluster's bootstrap, and in one with First, none is set.
type Entry struct {
	Cluster api.ID    `json:"cluster"`
	Time    time.Time `json:"time,omitzero"`

	// The cluster had reached at least this position when the entry was written.
	Epoch   uint64 `json:"epoch,omitempty"`
	Index   uint64 `json:"index,omitempty"`    // in the Raft log
	LogSize uint64 `json:"log_size,omitempty"` // of the transparency log

	Done     bool `json:"done,omitempty"`      // the cluster has applied the statement
	Refused  bool `json:"refused,omitempty"`   // the cluster has refused it
	FromFile bool `json:"from_file,omitempty"` // 'claviger policy apply' has signed it
	Copied   bool `json:"copied,omitempty"`    // a repair has taken the entry from another journal
	First    bool `json:"first,omitempty"`     // the key's owner has declared that it has signed nothing that this journal lacks

	Policy     api.ID   `json:"policy,omitzero"`
	Statement  string   `json:"statement,omitempty"`  // a govern.Statement
	Secret     string   `json:"secret,omitempty"`     // a govern.SecretStatement
	Signatures [][]byte `json:"signatures,omitempty"` // of Statement or Secret
	Number     uint64   `json:"number,omitempty"`     // position in the policy's history
	Generation uint64   `json:"generation,omitempty"` // the root generation that a policy creation or key rotation used
	RootID     api.ID   `json:"root_id,omitzero"`     // the id of that root

	Operator []byte         `json:"operator,omitempty"` // an api.AdminStatement
	Recovery []byte         `json:"recovery,omitempty"` // an api.RecoveryStatement
	Command  []string       `json:"command,omitempty"`  // the command-line arguments that produce the operators' statement
	Says     []string       `json:"says,omitempty"`     // a description for people
	Proof    []api.Approval `json:"proof,omitempty"`    // an operator's signature of this entry

	// Machines are the lists that the operator has signed with a bootstrap or a recovery. Beside a statement that replaces the
	// lists, they are the former ones, which show what it has removed.
	Machines *api.MachineLists `json:"machines,omitempty"`
	// Exceptions is to the exceptions what Machines is to the lists.
	Exceptions *api.Exceptions `json:"exceptions,omitempty"`

	Skip    api.ID `json:"skip,omitzero"`     // the hash of a lost statement that the key's owner has decided not to repeat
	Applied api.ID `json:"applied,omitzero"`  // the hash of an uncertain change that the key's owner has declared applied
	GivenUp api.ID `json:"given_up,omitzero"` // the hash of a statement whose removals the key's owner no longer insists on

	Origin  string `json:"-"` // file and line, for messages
	Foreign bool   `json:"-"` // it was read from somebody else's journal or part
}

type journalLine struct {
	Version int             `json:"version"`
	SHA256  api.ID          `json:"sha256"`
	Entry   json.RawMessage `json:"entry"`
}

// At returns a new entry that records the cluster's current position.
func At(c *api.Cluster, now time.Time) Entry {
	return Entry{Cluster: c.ClusterID, Time: now.UTC(), Epoch: c.Epoch, LogSize: c.LogSize}
}

// Signers verifies the signatures of the entry's Statement or Secret, and returns the keys that made them.
func (e *Entry) Signers() (keys []govern.Key, err error) {
	for _, signature := range e.Signatures {
		key, err := govern.Verify([]byte(e.Statement+e.Secret), signature) // only one of the two is set
		if err != nil {
			return nil, fmt.Errorf("%s was edited: %w", e.Origin, err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// Paths returns the journal file names for the given key files. A symbolic link to a key and the key's .pub file share the
// key's journal. A key that is not a regular file, such as a pipe, has no journal and is left out.
func Paths(keys ...string) (paths []string) {
	for _, key := range keys {
		resolved, err := filepath.EvalSymlinks(key)
		if err != nil {
			continue
		}
		if info, err := os.Stat(resolved); err == nil && info.Mode().IsRegular() {
			paths = append(paths, strings.TrimSuffix(resolved, ".pub")+Suffix)
		}
	}
	return paths
}

// PathsToWrite is like Paths, but prints a warning if any key has no journal.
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
		// Encoding cannot fail for these types.
		entry, _ := json.Marshal(e)
		line, _ := json.Marshal(journalLine{Version: formatVersion, SHA256: sha256.Sum256(entry), Entry: entry})
		text = append(text, line...)
		text = append(text, '\n')
	}
	return text
}

// Record adds signed statements to journals. After an error, the caller must not pass the signatures on: the journal would still look
// complete, so a repair would reopen the policy without those statements.
func Record(paths []string, entries ...Entry) error {
	for _, path := range paths {
		if err := appendLines(path, Encode(entries...)); err != nil {
			return fmt.Errorf("the journal cannot be written, so 'claviger repair' would not know this change: %w\n"+
				"Make the journal writable, or move it to another folder together with the key", err)
		}
	}
	return nil
}

// Append adds entries whose absence loses no statement, such as an outcome, or a copy of a history. A failure only causes a warning.
func Append(s *cli.Streams, paths []string, entries ...Entry) {
	for _, path := range paths {
		if err := appendLines(path, Encode(entries...)); err != nil {
			s.Notice(fmt.Sprintf("warning: the journal was not written: %v", err))
		}
	}
}

// appendLines appends text to a journal and syncs it. It uses a single write, so that the lines of concurrent commands do not
// interleave.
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
		if isWideText(f) {
			return fmt.Errorf("%s is not in UTF-8", path)
		}
		// Terminate a torn last line, so that it does not corrupt the first new one.
		last := make([]byte, 1)
		_, _ = f.ReadAt(last, info.Size()-1)
		if last[0] != '\n' {
			text = append([]byte{'\n'}, text...)
		}
	}

	followed.Lock() // so that no goroutine of this process reads half of a line, and reports it as damage
	_, err = f.Write(text)
	followed.Unlock()
	return errors.Join(err, f.Sync(), durable.SyncDir(filepath.Dir(path)))
}

// Read returns the intact entries of a journal, and an error for each line that it cannot use.
func Read(s *cli.Streams, path string) (entries []Entry, damage []error, err error) {
	raw, err := s.ReadFile(path, maxFile)
	if err != nil {
		return nil, nil, err
	}
	// A damaged character must not hide the other lines. The checksum of its own line reveals it.
	raw, err = io.ReadAll(textfile.NewReader(bytes.NewReader(raw)))
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", path, err)
	}
	return Decode(raw, path)
}

// Decode is like Read, for the text of a journal. path names it in messages.
func Decode(raw []byte, path string) (entries []Entry, damage []error, err error) {
	number := 0
	for text := range bytes.Lines(raw) {
		number++
		if len(bytes.TrimSpace(text)) == 0 {
			continue
		}
		if len(damage) == maxDamagedLines {
			return nil, nil, fmt.Errorf("%s is not a journal: more than %d of its lines are not valid entries; check the file's name", path, maxDamagedLines)
		}
		e, err := parseLine(text, fmt.Sprintf("%s, line %d", path, number))
		if err != nil {
			damage = append(damage, err)
			continue
		}
		entries = append(entries, e)
	}
	return entries, damage, nil
}

// parseLine decodes one line of a journal and verifies its checksum. origin names the file and the line.
func parseLine(text []byte, origin string) (Entry, error) {
	if err := textfile.CheckNoZeros(text); err != nil {
		return Entry{}, fmt.Errorf("%s is truncated, or is %w", origin, err)
	}
	var l journalLine
	if err := json.Unmarshal(text, &l); err != nil || l.Version == 0 {
		return Entry{}, fmt.Errorf("%s is truncated, or is not a valid journal entry", origin)
	}
	if l.Version != formatVersion {
		return Entry{}, fmt.Errorf("%s needs a later release of claviger", origin)
	}
	e := Entry{Origin: origin}
	if sha256.Sum256(l.Entry) != l.SHA256 || json.Unmarshal(l.Entry, &e) != nil {
		return Entry{}, fmt.Errorf("%s was edited: its checksum is wrong", origin)
	}
	return e, nil
}

// ReadIntact returns the intact entries about one cluster from the given journals. It ignores missing files, and prints a
// warning for other problems.
func ReadIntact(s *cli.Streams, paths []string, cluster api.ID) (all []Entry) {
	for _, path := range paths {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		entries, damage, err := Read(s, path)
		if len(damage) > 0 {
			err = damage[0]
		}
		if err != nil {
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
