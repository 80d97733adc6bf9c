package engine

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/tetratelabs/wazero"
)

// KeptCode is the directory for Config.Code of tools on a developer's machine: below the user's cache, or none.
func KeptCode() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		return ""
	}
	return filepath.Join(dir, "claviger", "engine")
}

// unusedCode is how long code stays that no engine has started from.
const unusedCode = 30 * 24 * time.Hour

const (
	keptFiles = "code"   // what wazero writes and reads
	keptSum   = "sha256" // of all of that
)

// kept is compiled code in a directory: place, where an earlier engine has left it, or else fresh, which becomes place when it is whole.
// So nobody reads what another one still writes, and a checksum tells what a disk has damaged, because wazero would run it.
type kept struct {
	cache        wazero.CompilationCache
	place, fresh string
}

// compilerName is the folder in which wazero looks. Builds that differ in it must not share a place: one would add its code, and the
// next would remove the place for its wrong checksum.
func compilerName() string {
	version := "dev" // of tests
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, module := range info.Deps {
			if module.Path == "github.com/tetratelabs/wazero" {
				version = module.Version
			}
		}
	}
	return "wazero-" + version + "-" + runtime.GOARCH + "-" + runtime.GOOS
}

// openKept finds the code that was compiled from a module, or room for it.
func openKept(dir string, module []byte) (k *kept, err error) {
	id := sha256.Sum256(module)
	k = &kept{place: filepath.Join(dir, hex.EncodeToString(id[:16])+"-"+compilerName())}
	at := k.place
	if !whole(k.place) {
		if err := errors.Join(os.RemoveAll(k.place), os.MkdirAll(dir, 0o700)); err != nil {
			return nil, err
		}
		if k.fresh, err = os.MkdirTemp(dir, "new-"); err != nil {
			return nil, err
		}
		at = k.fresh
	}
	if k.cache, err = wazero.NewCompilationCacheWithDir(filepath.Join(at, keptFiles)); err != nil {
		return nil, errors.Join(err, k.drop())
	}
	return k, nil
}

// keep leaves new code for later engines. Where another one was faster, or there is no room, it goes.
func (k *kept) keep() {
	now := time.Now()
	if k.fresh == "" {
		_ = os.Chtimes(k.place, now, now) // or it is compiled again, some day
		return
	}
	sum, err := sumOf(k.fresh)
	if err == nil {
		err = os.WriteFile(filepath.Join(k.fresh, keptSum), sum, 0o600)
	}
	if err != nil || os.Rename(k.fresh, k.place) != nil {
		_ = k.drop()
	}
	k.fresh = ""
	dir := filepath.Dir(k.place)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && now.Sub(info.ModTime()) > unusedCode {
			_ = os.RemoveAll(filepath.Join(dir, e.Name()))
		}
	}
}

// drop removes code that is not whole.
func (k *kept) drop() error {
	if k.fresh == "" {
		return nil
	}
	return os.RemoveAll(k.fresh)
}

func whole(place string) bool {
	want, err := os.ReadFile(filepath.Join(place, keptSum))
	if err != nil {
		return false
	}
	sum, err := sumOf(place)
	return err == nil && bytes.Equal(sum, want)
}

// sumOf hashes the names and the contents of the code in a directory.
func sumOf(place string) ([]byte, error) {
	all := sha256.New()
	root := os.DirFS(place)
	err := fs.WalkDir(root, keptFiles, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		f, err := root.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		one := sha256.New()
		if _, err := io.Copy(one, f); err != nil {
			return err
		}
		all.Write(one.Sum([]byte(path + "\x00")))
		return nil
	})
	return all.Sum(nil), err
}

// compile makes a runtime and the machine code of the module in it, or takes code that was kept. Whatever is wrong with that costs
// time only.
func (e *Engine) compile(ctx context.Context, rc wazero.RuntimeConfig, module []byte, dir string) (err error) {
	if dir != "" && e.mode == Compiler {
		if k, err := openKept(dir, module); err == nil {
			e.runtime = wazero.NewRuntimeWithConfig(ctx, rc.WithCompilationCache(k.cache))
			if e.compiled, err = e.runtime.CompileModule(ctx, module); err == nil {
				k.keep()
				e.kept = k.cache
				return nil
			}
			_ = errors.Join(e.runtime.Close(ctx), k.cache.Close(ctx), k.drop())
		}
	}
	e.runtime = wazero.NewRuntimeWithConfig(ctx, rc)
	e.compiled, err = e.runtime.CompileModule(ctx, module)
	return err
}

// free gives back all machine code.
func (e *Engine) free(ctx context.Context) error {
	err := e.runtime.Close(ctx)
	if e.kept != nil {
		err = errors.Join(err, e.kept.Close(ctx))
	}
	return err
}
