package snapshot

import (
	"crypto/sha256"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// HasArchiveEndingAt reports whether an unpacked snapshot has an archive of a server whose last record has the hash head.
// Records are chained by the hashes of their ciphertexts, so this needs no key.
func HasArchiveEndingAt(dir string, server, head api.ID) bool {
	return slices.ContainsFunc(findArchives(dir, "*/data/", server), func(archive string) bool {
		var last []byte
		for record, err := range file.Records(filepath.Join(dir, archive)) {
			if err != nil {
				return false
			}
			last = record
		}
		return sha256.Sum256(last) == head
	})
}

// findArchives lists a server's archives, relative to dir, in the data directories that match a pattern.
func findArchives(dir, dataPattern string, server api.ID) []string {
	direct, _ := fs.Glob(os.DirFS(dir), dataPattern+server.String())
	ofAttempts, _ := fs.Glob(os.DirFS(dir), dataPattern+"attempt-*/"+server.String())
	return slices.Concat(direct, ofAttempts)
}
