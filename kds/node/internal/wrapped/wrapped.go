// Package wrapped stores the root secrets on disk, wrapped (encrypted) to the recovery key. Every member writes them, so one
// disk of the cluster is enough for a recovery.
package wrapped

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore/archive/file"
)

const (
	// Pattern matches the file names that File returns. No other file in a node's DataDir matches it.
	Pattern = "roots-*.wrapped"
	// MaxSize is the largest size of such a file, in bytes.
	MaxSize = 1 << 20
	suffix  = ".wrapped"
)

// File returns the name of the file that holds all roots up to a generation. Two recoveries can make different roots with
// the same generation number. So the name includes the root's id, and one file does not overwrite the other.
func File(generation uint64, id [32]byte) string {
	return fmt.Sprintf("roots-%d-%.16s.wrapped", generation, api.ID(id))
}

// FileOf returns the name of the file that holds these roots.
func FileOf(s *kds.Secrets) string {
	ids := s.GenerationIDs()
	return File(uint64(len(ids)), ids[len(ids)-1])
}

// Write writes all roots, wrapped, into dir, and returns a list with that one file. Without a recovery key it writes
// nothing, and the cluster cannot be recovered from its disks.
func Write(dir string, s *kds.Secrets, recoveryKey []byte) ([]file.Written, error) {
	return wrapAndWrite(dir, FileOf(s), s, recoveryKey)
}

// WriteAgain is like Write, for a new recovery key. It uses another file name, because the earlier file must stay until the
// operators know that the new shares decrypt the new file.
func WriteAgain(dir string, s *kds.Secrets, recoveryKey []byte) ([]file.Written, error) {
	key := sha256.Sum256(recoveryKey)
	return wrapAndWrite(dir, fmt.Sprintf("%s-%x%s", strings.TrimSuffix(FileOf(s), suffix), key[:4], suffix), s, recoveryKey)
}

func wrapAndWrite(dir, name string, s *kds.Secrets, recoveryKey []byte) ([]file.Written, error) {
	if len(recoveryKey) == 0 {
		return nil, nil
	}
	raw, err := kds.WrapSecrets(s, recoveryKey)
	if err != nil {
		return nil, fmt.Errorf("node: wrapping the roots: %w", err)
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("node: wrapped roots: %w", err)
	}
	if err := durable.Replace(filepath.Join(dir, name), raw, 0o600); err != nil {
		return nil, fmt.Errorf("node: wrapped roots: %w", err)
	}
	return []file.Written{{Path: filepath.Join(dir, name), Size: int64(len(raw)), SHA256: sha256.Sum256(raw)}}, nil
}
