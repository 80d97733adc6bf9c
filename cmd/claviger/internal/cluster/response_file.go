package cluster

import (
	"encoding/json"
	"path/filepath"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// responseFile describes a file in which several operators collect their signatures or shares for a node. Each
// operator adds to the file that the previous one has written.
type responseFile struct {
	document    string // path of the node's document that the operators respond to
	awaitedName string // name of the file that the node waits for, in the directory of the document
	out         string // path to write to; empty means the awaited file
	got, needed int    // numbers of signatures or shares
	unit        string // for messages: what the file contains, such as "shares"
	nextPerson  string // for messages: who adds to the file, such as "operator"
}

// write saves content as JSON, and returns the path of the file. It refuses to write an incomplete response to the
// awaited file, because the next operator would overwrite it.
func (a *responseFile) write(content any) (string, error) {
	dir := filepath.Dir(a.document)
	name := a.out
	if name == "" {
		name = filepath.Join(dir, a.awaitedName)
	}
	if filepath.Base(name) == a.awaitedName && a.got < a.needed {
		return name, cli.Usagef("%d of %d %s: write them to another file with --out, and let the next %s add to it with --with",
			a.got, a.needed, a.unit, a.nextPerson)
	}
	raw, err := json.MarshalIndent(content, "", "  ")
	if err != nil {
		return name, err
	}
	if a.out == "" {
		return name, files.ReplaceBelow(dir, name, append(raw, '\n'))
	}
	return name, files.Replace(name, append(raw, '\n'))
}
