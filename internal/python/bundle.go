// Package python has the two formats of functions in Python: the bundle of a project, and the archive of the interpreter, which
// deploy/python/build makes. A bundle names the archive by its hash, so the code hash covers both.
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

// header begins a bundle, and JSON follows. The whole is also JavaScript, which tells the owner why an older host does not load it.
const header = `throw new Error("This function host is too old for Python. Ask its operator to update it.");` + "\nclaviger_python_v1 = "

// Hash is the SHA-256 of an interpreter's archive.
type Hash [sha256.Size]byte

// HashOf returns the hash of an archive.
func HashOf(archive []byte) Hash { return sha256.Sum256(archive) }

func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// ParseHash reads 64 hex digits.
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
	Files       map[string][]byte // by their paths below the project's folder, with slashes
}

type document struct {
	Interpreter string `json:"interpreter"`
	Entry       string `json:"entry"`
	Files       []file `json:"files"` // in the order of their paths
}

type file struct {
	Path   string `json:"path"`
	Text   string `json:"text,omitempty"`
	Binary []byte `json:"binary,omitempty"`
}

// IsBundle reports whether code is meant to be a Bundle.
func IsBundle(code []byte) bool { return bytes.HasPrefix(code, []byte(header)) }

// Encode returns the code that is deployed.
func (b *Bundle) Encode() []byte {
	d := document{Interpreter: b.Interpreter.String(), Entry: b.Entry}
	for _, name := range slices.Sorted(maps.Keys(b.Files)) {
		if content := b.Files[name]; utf8.Valid(content) && bytes.IndexByte(content, 0) < 0 {
			d.Files = append(d.Files, file{Path: name, Text: string(content)})
		} else {
			d.Files = append(d.Files, file{Path: name, Binary: content})
		}
	}
	out := bytes.NewBufferString(header)
	e := json.NewEncoder(out)
	e.SetEscapeHTML(false)
	e.SetIndent("", " ")
	_ = e.Encode(d) // texts and bytes always have a form in JSON
	return out.Bytes()
}

// MaxBundle is the most bytes of a bundle. A project has them without asking, because packages are not minified.
const MaxBundle = 3 << 20

const maxFiles, maxPath = 10_000, 512

// ParseBundle reads code whose size the caller has bounded.
func ParseBundle(code []byte) (*Bundle, error) {
	raw, ok := bytes.CutPrefix(code, []byte(header))
	var d document
	if !ok || strictjson.Decode(raw, 3, &d) != nil {
		return nil, errors.New("the code is not a Python bundle from 'claviger fn build'")
	}
	if len(d.Files) > maxFiles {
		return nil, fmt.Errorf("a bundle can have at most %d files", maxFiles)
	}
	hash, err := ParseHash(d.Interpreter)
	if err != nil {
		return nil, err
	}
	b, last := &Bundle{hash, d.Entry, make(map[string][]byte, len(d.Files))}, ""
	for _, f := range d.Files {
		if !fs.ValidPath(f.Path) || f.Path == "." || len(f.Path) > maxPath || strings.ContainsRune(f.Path, 0) {
			return nil, fmt.Errorf("the bundle has a file with the invalid path %.80q", f.Path)
		}
		if f.Path <= last || (f.Text != "" && f.Binary != nil) {
			return nil, fmt.Errorf("the bundle has %.80q twice, or out of order", f.Path)
		}
		b.Files[f.Path], last = append(f.Binary, f.Text...), f.Path
	}
	if _, ok := b.Files[b.Entry]; !ok || !strings.HasSuffix(b.Entry, ".py") {
		return nil, fmt.Errorf("the entry %.80q is not among the bundle's Python files", b.Entry)
	}
	return b, nil
}
