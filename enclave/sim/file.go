package sim

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/textfile"
)

const (
	fileVersion = 1
	maxFile     = 4 << 10 // the maximum size of a world file in bytes; real ones have about 150
)

// ErrFile is returned for a file that is not a valid world file.
var ErrFile = errors.New("sim: not a world file")

// worldFile is the JSON form of a World, which is one simulation: a root of trust with its machines.
type worldFile struct {
	Version int    `json:"version"`
	Seed    string `json:"seed"`    // 32 bytes in lower-case hex
	Created string `json:"created"` // RFC 3339, UTC, whole seconds
}

// CreateWorld creates a world with a random seed, and writes its file, which only its owner can read. If the file already
// exists, it is left unchanged, and the error matches fs.ErrExist.
func CreateWorld(path string) (*World, error) {
	var seed [32]byte
	if _, err := rand.Read(seed[:]); err != nil {
		return nil, fmt.Errorf("sim: create world: %w", err)
	}
	f := worldFile{Version: fileVersion, Seed: hex.EncodeToString(seed[:]), Created: time.Now().UTC().Format(time.RFC3339)}
	raw, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("sim: create world: %w", err)
	}
	if err := durable.Create(path, append(raw, '\n'), 0o600); err != nil {
		return nil, fmt.Errorf("sim: create world: %w", err)
	}
	return f.open(path)
}

// OpenWorld opens the world in a file that CreateWorld wrote. It fails with ErrFile for unknown, missing or repeated keys,
// for trailing data, and for files over 4 KiB. The world's clock is time.Now until World.MoveTo advances it. Changes to the
// world are recorded in a history file in the same directory.
func OpenWorld(path string) (*World, error) {
	raw, err := durable.ReadStart(path, maxFile+1) // one more byte lets parseFile detect a file that is too large
	if err != nil {
		return nil, fmt.Errorf("sim: open world (`claviger sim init` makes one): %w", err)
	}
	f, err := parseFile(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrFile, path, err)
	}
	return f.open(path)
}

// parseFile decodes a world file.
func parseFile(raw []byte) (f worldFile, err error) {
	if len(raw) > maxFile {
		return f, fmt.Errorf("more than %d bytes", maxFile)
	}
	raw, err = textfile.Text(raw)
	if err != nil {
		return f, err
	}
	const depth = 1 // an object of numbers and strings
	if err := strictjson.Decode(raw, depth, &f); err != nil {
		return f, err
	}
	if f.Version != fileVersion {
		return f, fmt.Errorf("version %d, want %d", f.Version, fileVersion)
	}
	return f, nil
}

// open returns the world that the file describes, with its history.
func (f worldFile) open(path string) (*World, error) {
	w, err := f.toWorld()
	if err != nil {
		return nil, err
	}
	if err := w.attachHistory(path); err != nil {
		return nil, err
	}
	return w, nil
}

// toWorld returns the world that the file describes, with the system's clock and without its history.
func (f worldFile) toWorld() (*World, error) {
	seed, err := hex.DecodeString(f.Seed)
	if err != nil || len(seed) != 32 || hex.EncodeToString(seed) != f.Seed {
		return nil, fmt.Errorf("%w: the seed is not 32 bytes in lower-case hex", ErrFile)
	}
	created, err := time.Parse(time.RFC3339, f.Created)
	if err != nil || created.IsZero() || created.UTC().Format(time.RFC3339) != f.Created {
		return nil, fmt.Errorf("%w: created is not a time in UTC, such as 2026-01-31T12:00:00Z", ErrFile)
	}
	return newWorld([32]byte(seed), created, time.Now)
}
