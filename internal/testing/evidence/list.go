package main

import (
	"bytes"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"path/filepath"
)

//go:embed files.jsonl
var listedFiles []byte

// entry is one line of the list. README.md describes the fields.
type entry struct {
	File string
	fingerprint
	Repository, Commit, Path string
	Licence, Note            string
	Parts                    []part
}

// fingerprint identifies a byte string, and is enough to find it inside a larger one.
type fingerprint struct {
	Size   int
	SHA256 string
	Start  string // the first bytes in hexadecimal, so that a search hashes only a few candidates
}

// part is a piece of a file that its source does not contain in one piece: either literal text, or bytes from the source.
type part struct {
	Text string
	fingerprint
	As string // how the file encodes the bytes: "hex", "pem" for a certificate, or empty for no encoding
}

func (f fingerprint) matches(data []byte) bool {
	sum := sha256.Sum256(data)
	return len(data) == f.Size && hex.EncodeToString(sum[:]) == f.SHA256
}

func parseList(list []byte) ([]entry, error) {
	decoder := json.NewDecoder(bytes.NewReader(list))
	decoder.DisallowUnknownFields()
	var entries []entry
	for decoder.More() {
		var e entry
		if err := decoder.Decode(&e); err != nil {
			return nil, fmt.Errorf("entry %d of the list: %w", len(entries)+1, err)
		}
		if !filepath.IsLocal(e.File) {
			return nil, fmt.Errorf("entry %d of the list: %q is not a path inside the folder", len(entries)+1, e.File)
		}
		entries = append(entries, e)
	}
	return entries, nil
}
