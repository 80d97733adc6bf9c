package fn

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// These patterns match file names.
var (
	moduleSource = lazyregexp.New(`\.(go|rs|c|cc|cpp|h|zig|wat)$|^(go\.mod|Cargo\.toml|build\.sh)$`)  // the sources of a WebAssembly module
	scriptSource = lazyregexp.New(`\.([cm]?[jt]s|[jt]sx)$`)                                           // the sources of a JavaScript bundle
	anySource    = lazyregexp.New(`\.([cm]?[jt]s|[jt]sx|py|wasm)$|^(package.*\.json|project\.yaml)$`) // all inputs of a project's build
	testSource   = lazyregexp.New(`[._]test\.[a-z]+$|^test_`)                                         // tests
)

// maxSearched is the maximum number of directory entries that newerSource examines.
const maxSearched = 10000

// newerSource returns the path of a project file whose name matches the pattern, and that is newer than outputFile by more
// than the grace period. It ignores tests, and returns "" if there is no such file.
func (f *fnFlags) newerSource(pattern *lazyregexp.Regexp, outputFile string, grace time.Duration) (newer string) {
	outputInfo, err := os.Stat(outputFile)
	if err != nil {
		return ""
	}
	searched := 0
	_ = fs.WalkDir(os.DirFS(f.dir), ".", func(path string, entry fs.DirEntry, err error) error {
		searched++
		if err != nil || path == "." {
			return nil // an unreadable folder is no reason for a warning
		}
		switch name := entry.Name(); {
		case newer != "" || searched > maxSearched:
			return fs.SkipAll
		case entry.IsDir() && (name[0] == '.' || name == "node_modules" || name == "target"):
			return fs.SkipDir
		case pattern.MatchString(name) && !testSource.MatchString(name):
			if info, err := entry.Info(); err == nil && info.ModTime().Sub(outputInfo.ModTime()) > grace {
				newer = filepath.Join(f.dir, path)
			}
		}
		return nil
	})
	return newer
}

// staleBundleWarning returns a warning if another tool builds the project's bundle, and a source file is newer than the
// bundle. Otherwise it returns "".
func (f *fnFlags) staleBundleWarning(p *fnProject) string {
	name := cli.Below(f.dir, p.Bundle)
	if isModuleFile(name) {
		const noGrace = 0
		if newer := f.newerSource(moduleSource, name, noGrace); newer != "" {
			return fmt.Sprintf("%s is newer than %s: build the module again. A project from 'claviger fn init' has build.sh for that", newer, name)
		}
		return ""
	}

	folder, _, found := strings.Cut(filepath.ToSlash(filepath.Clean(p.Bundle)), "/")
	isBundlerOutput := found && (folder == "dist" || folder == "build")
	if !isBundlerOutput {
		return ""
	}
	const checkoutGrace = 2 * time.Second // a checkout writes the sources and the bundle at nearly the same time
	if newer := f.newerSource(scriptSource, name, checkoutGrace); newer != "" {
		return fmt.Sprintf("%s is newer than %s: run your bundler again", newer, name)
	}
	return ""
}

// undeployedCode is the advice for a project whose local code differs from the deployed code.
const undeployedCode = "The code here is not the deployed code: run 'claviger fn deploy%s'"

// warnOfUndeployed warns a developer that a call will not run the latest changes. It builds the project, to compare
// code hashes, only if a source file is at least as new as deployment.json.
func (f *fnFlags) warnOfUndeployed(s *cli.Streams) {
	p, err := f.loadProject()
	if err != nil || s.JSON || p.Bundle == "-" {
		return
	}
	if stale := f.staleBundleWarning(p); stale != "" {
		warn(s, stale)
		return
	}
	// The negative grace period makes a source with the same timestamp count as newer.
	if f.newerSource(anySource, filepath.Join(f.dir, deploymentFile), -time.Nanosecond) == "" {
		return
	}
	quiet := &cli.Streams{Env: s.Env, Out: io.Discard, Err: io.Discard}
	code, err := f.loadCode(quiet, p)
	if err == nil && client.HashCode(code.code) != f.deployedHash {
		warn(s, fmt.Sprintf(undeployedCode, f.repeatFlags()))
	}
}

func warn(s *cli.Streams, text string) {
	if text != "" && !s.JSON {
		fmt.Fprintf(s.Err, "warning: %s\n", cli.Plain(text))
	}
}
