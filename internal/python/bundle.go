// Package python defines the two file formats for functions written in Python: the bundle of a project, and the archive of the
// interpreter, which deploy/python/build creates. A bundle names the archive by its hash, so the code hash covers both.
package python

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/claviger/claviger/internal/strictjson"
)

// header is the beginning of every bundle, and JSON follows it. That makes a bundle valid JavaScript too. An older function host runs the
// bundle as JavaScript, and the error that the header throws then tells the project's owner why the bundle cannot be loaded.
const header = `throw new Error("This function host is too old for Python. Ask its operator to update it.");` + "\nclaviger_python_v1 = "

// Hash is the SHA-256 of an interpreter's archive.
type Hash [sha256.Size]byte

// HashOf returns the hash of an archive.
func HashOf(archive []byte) Hash { return sha256.Sum256(archive) }

func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// ParseHash parses a hash from 64 hex digits.
func ParseHash(text string) (Hash, error) {
	raw, err := hex.DecodeString(text)
	if err != nil || len(raw) != len(Hash{}) {
		return Hash{}, errors.New("an interpreter hash must be 64 hex digits")
	}
	return Hash(raw), nil
}

// Bundle is the code of a project.
type Bundle struct {
	Interpreter Hash
	Entry       string            // the file whose functions can be called
	Files       map[string][]byte // by their slash-separated paths, relative to the project's folder
}

// bundleJSON is the JSON part of an encoded Bundle.
type bundleJSON struct {
	Interpreter string     `json:"interpreter"`
	Entry       string     `json:"entry"`
	Files       []fileJSON `json:"files"` // sorted by path
}

type fileJSON struct {
	Path   string `json:"path"`
	Text   string `json:"text,omitempty"`
	Binary []byte `json:"binary,omitempty"`
}

// IsBundle reports whether code begins with the header of a Bundle.
func IsBundle(code []byte) bool { return bytes.HasPrefix(code, []byte(header)) }

// Encode returns the bundle in the form that is deployed.
func (b *Bundle) Encode() []byte {
	encoded := bundleJSON{Interpreter: b.Interpreter.String(), Entry: b.Entry}
	for _, name := range slices.Sorted(maps.Keys(b.Files)) {
		if content := b.Files[name]; utf8.Valid(content) && bytes.IndexByte(content, 0) < 0 { // text without a zero byte
			encoded.Files = append(encoded.Files, fileJSON{Path: name, Text: string(content)})
		} else {
			encoded.Files = append(encoded.Files, fileJSON{Path: name, Binary: content})
		}
	}
	out := bytes.NewBufferString(header)
	e := json.NewEncoder(out)
	e.SetEscapeHTML(false)
	e.SetIndent("", " ")
	_ = e.Encode(encoded) // cannot fail for strings and byte slices
	return out.Bytes()
}

// MaxBundle is the maximum size of a bundle, in bytes. It is also the default limit for a Python project, because Python packages are not
// minified.
const MaxBundle = 3 << 20

const (
	maxFiles     = 10_000
	maxPath      = 512 // bytes
	maxJSONDepth = 3
)

// ParseBundle decodes a bundle. The caller must have limited the size of code.
func ParseBundle(code []byte) (*Bundle, error) {
	raw, ok := bytes.CutPrefix(code, []byte(header))
	var decoded bundleJSON
	if !ok || strictjson.Decode(raw, maxJSONDepth, &decoded) != nil {
		return nil, errors.New("the code is not a Python bundle from 'claviger fn build'")
	}
	if len(decoded.Files) > maxFiles {
		return nil, fmt.Errorf("a bundle can have at most %d files", maxFiles)
	}
	hash, err := ParseHash(decoded.Interpreter)
	if err != nil {
		return nil, err
	}

	b := &Bundle{Interpreter: hash, Entry: decoded.Entry, Files: make(map[string][]byte, len(decoded.Files))}
	last := "" // the previous path
	for _, f := range decoded.Files {
		if !fs.ValidPath(f.Path) || f.Path == "." || len(f.Path) > maxPath || strings.ContainsRune(f.Path, 0) {
			return nil, fmt.Errorf("the bundle has a file with the invalid path %.80q", f.Path)
		}
		if f.Path <= last || (f.Text != "" && f.Binary != nil) {
			return nil, fmt.Errorf("the bundle has %.80q twice, or out of order", f.Path)
		}
		b.Files[f.Path] = append(f.Binary, f.Text...) // at most one of them is not empty
		last = f.Path
	}
	if _, ok := b.Files[b.Entry]; !ok || !strings.HasSuffix(b.Entry, ".py") {
		return nil, fmt.Errorf("the entry %.80q is not among the bundle's Python files", b.Entry)
	}
	return b, nil
}
