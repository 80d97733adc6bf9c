package compose

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/govern"
)

const maxLogReaders = 64

// literalKeyPattern tells a key from the name of a file. It includes private keys, so that no message quotes one as a path.
var literalKeyPattern = lazyregexp.New(`^\s*(ssh|ecdsa|sk)-\S+\s|PRIVATE KEY`)

// translateLogReaders returns the keys of x-claviger.log_readers, in a form that does not depend on how they were saved.
func (p *Project) translateLogReaders() (keys []string) {
	const where = "x-claviger.log_readers"
	var extension struct {
		Readers []string `yaml:"log_readers"`
	}
	err := loader.Transform(p.model.Extensions["x-claviger"], &extension)
	if err != nil || len(extension.Readers) > maxLogReaders {
		p.report.refuse(where, "expected a list of up to %d public SSH keys or their files, as in 'log_readers: [alice.pub]'", maxLogReaders)
		return nil
	}
	for _, reader := range extension.Readers {
		key, err := p.readLogReader(reader)
		if err != nil {
			p.report.refuse(where, "%v", err)
			continue
		}
		keys = append(keys, key.String())
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

func (p *Project) readLogReader(reader string) (govern.Key, error) {
	if literalKeyPattern.MatchString(reader) {
		return govern.ParseKey(reader)
	}
	if !filepath.IsLocal(reader) || strings.HasPrefix(reader, "~") {
		return govern.Key{}, fmt.Errorf("%q is not a relative path within the folder, so approvers could not repeat the build; copy the public key there", reader)
	}
	text, err := readText(p.localPath(reader))
	if err != nil {
		return govern.Key{}, err
	}
	if !literalKeyPattern.Match(text) { // ParseKey would quote the file, which may have a secret
		return govern.Key{}, errors.New(reader + " is not a public SSH key; name a .pub file of ssh-keygen")
	}
	key, err := govern.ParseKey(string(text))
	if err != nil {
		return govern.Key{}, fmt.Errorf("%s: %w", reader, err)
	}
	return key, nil
}
