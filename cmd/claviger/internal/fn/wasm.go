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

// moduleTemplates holds the templates of the projects that compile to WebAssembly. The file names end in .txt, so that
// the go command does not treat the files as part of this module.
//
//go:embed wasm
var moduleTemplates embed.FS

// asModule selects a WebAssembly template for a new project: the one for Go if inGo is true, and otherwise the one for
// Rust.
func (p *newProject) asModule(inGo bool) error {
	chosenDir, skippedDir := "wasm/rust/", "wasm/go/"
	if inGo {
		chosenDir, skippedDir = skippedDir, chosenDir
	}
	p.codeSetting = "bundle: plugin.wasm              # 'sh build.sh' makes it; exported functions can be called"
	p.firstCall = "call%s visit ada"
	p.buildCommand = "sh build.sh"
	p.ignored = "plugin.wasm\ntarget/\n"
	p.files = nil
	return fs.WalkDir(moduleTemplates, "wasm", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || strings.HasPrefix(path, skippedDir) {
			return err
		}
		// Files directly in wasm/ belong to both templates.
		name := strings.TrimPrefix(strings.TrimPrefix(path, chosenDir), "wasm/")
		raw, err := moduleTemplates.ReadFile(path)
		p.files = append(p.files, files.New{Name: strings.TrimSuffix(name, ".txt"), Content: string(raw)})
		return err
	})
}

// maxModule is the maximum size of an uncompressed module that a function host accepts, in bytes.
const maxModule = 16 << 20

func isModuleFile(name string) bool { return strings.HasSuffix(strings.ToLower(name), ".wasm") }

// readModule reads a WebAssembly file and returns the code to deploy. That is the file itself if it has at most
// client.MaxCode bytes, and otherwise the file compressed with gzip.
func readModule(s *cli.Streams, name string) ([]byte, error) {
	const smaller = "Strip it: -ldflags=-s (Go), strip = true (Cargo.toml) or -Wl,--strip-all (clang)"
	_, statErr := os.Stat(name)
	code, err := s.ReadFile(name, maxModule)
	switch {
	case err != nil && errors.Is(statErr, fs.ErrNotExist):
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

	// None of these calls can fail: the level is valid, and the output is a buffer.
	var packed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression)
	_, _ = w.Write(code)
	_ = w.Close()
	if packed.Len() > client.MostCode {
		return nil, fmt.Errorf("%s has %d bytes in gzip, but at most %d can be deployed\n%s", name, packed.Len(), client.MostCode, smaller)
	}
	return packed.Bytes(), nil
}

// moduleCode returns the code of a project whose bundle is a WebAssembly module.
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
