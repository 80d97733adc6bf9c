package fn

import (
	"bytes"
	"compress/gzip"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// The names end in .txt, so that Go takes none of the files for a part of this module.
//
//go:embed wasm
var moduleTemplates embed.FS

// asModule makes a new project one in Go, or else in Rust.
func (p *newProject) asModule(inGo bool) error {
	language, other := "wasm/rust/", "wasm/go/"
	if inGo {
		language, other = other, language
	}
	p.code = "bundle: plugin.wasm              # 'sh build.sh' makes it; exported functions can be called"
	p.first, p.build, p.ignored, p.files = "call%s visit ada", "sh build.sh", "plugin.wasm\ntarget/\n", nil
	return fs.WalkDir(moduleTemplates, "wasm", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || strings.HasPrefix(path, other) {
			return err
		}
		name := strings.TrimPrefix(strings.TrimPrefix(path, language), "wasm/")
		raw, err := moduleTemplates.ReadFile(path)
		p.files = append(p.files, files.New{Name: strings.TrimSuffix(name, ".txt"), Content: string(raw)})
		return err
	})
}

// maxModule is the most bytes of a module that a function host unpacks.
const maxModule = 16 << 20

func isModuleFile(name string) bool { return strings.HasSuffix(strings.ToLower(name), ".wasm") }

// readModule returns the bundle of a WebAssembly file: the file itself up to client.MaxCode, and else its gzip.
func readModule(s *cli.Streams, name string) ([]byte, error) {
	const smaller = "Strip it: -ldflags=-s (Go), strip = true (Cargo.toml) or -Wl,--strip-all (clang)"
	_, missing := os.Stat(name)
	code, err := s.ReadFile(name, maxModule)
	switch {
	case err != nil && errors.Is(missing, fs.ErrNotExist):
		return nil, fmt.Errorf("%w\nBuild the module first. A project from 'claviger fn init' has build.sh for that", err)
	case errors.Is(err, cli.ErrTooLarge):
		return nil, fmt.Errorf("%w\n%s", err, smaller)
	case err != nil:
		return nil, err
	case !bytes.HasPrefix(code, []byte("\x00asm")):
		return nil, cli.Usagef("%s is not a WebAssembly module in the binary format", name)
	case len(code) <= client.MaxCode:
		return code, nil
	}
	var packed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // a valid level
	_, _ = w.Write(code)                                       // a buffer takes everything
	if _ = w.Close(); packed.Len() > client.MostCode {
		return nil, fmt.Errorf("%s has %d bytes in gzip, but at most %d can be deployed\n%s", name, packed.Len(), client.MostCode, smaller)
	}
	return packed.Bytes(), nil
}

// moduleCode returns the code of a project whose bundle is a module.
func (p *fnProject) moduleCode(s *cli.Streams, name string) (*fnCode, error) {
	if p.Minify || p.isWorker() {
		return nil, cli.Usagef("%s: minify, worker and env are for JavaScript: leave them out", projectFile)
	}
	code, err := readModule(s, name)
	if err != nil {
		return nil, err
	}
	return &fnCode{code: code, name: name}, nil
}
