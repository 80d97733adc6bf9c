package dev

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildinfo"
	"github.com/claviger/claviger/internal/durable"
)

const (
	ownModule     = "github.com/claviger/claviger"
	goVersion     = "1.26.0" // that the module needs
	maxModuleFile = 1 << 20  // bytes of go.mod and of go.sum
)

// fetchable matches a version that the go command finds in the repository: a release, or a commit without changes beside it.
var fetchable = regexp.MustCompile(`^v[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?$`)

// ownSource says where the sources of this command are: in a checkout, or in a version of the module. Both are empty if that is unknown.
func ownSource() (checkout, version string) {
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Sum != "" { // by 'go install …@VERSION': the module cache is no checkout
		return "", info.Main.Version
	}
	if _, file, _, ok := runtime.Caller(0); ok && filepath.IsAbs(file) { // a release has no paths
		for dir := filepath.Dir(file); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			if exists(filepath.Join(dir, "go.mod")) {
				return dir, ""
			}
		}
	}
	if version = buildinfo.Read().Version; !fetchable.MatchString(version) {
		return "", ""
	}
	return "", version
}

// module returns the files that say which Claviger the app is built with.
func (a *newApp) module() ([]files.New, error) {
	if a.source == "" {
		a.source, a.version = ownSource()
	}
	mod := fmt.Sprintf("module %s\n\ngo %s\n", a.name, goVersion)
	if a.source != "" {
		return a.moduleOfCheckout(mod)
	}
	if a.version != "" {
		mod += fmt.Sprintf("\nrequire %s %s\n", ownModule, a.version)
	}
	return []files.New{{Name: "go.mod", Content: mod}}, nil
}

// moduleOfCheckout takes requirements and sums from the checkout, so it needs no network.
func (a *newApp) moduleOfCheckout(mod string) ([]files.New, error) {
	source, err := filepath.Abs(a.source)
	if err != nil {
		return nil, err
	}
	raw, err := durable.Read(filepath.Join(source, "go.mod"), maxModuleFile)
	if err != nil || modfile.ModulePath(raw) != ownModule {
		return nil, cli.Usagef("--source: %s is not a checkout of Claviger; specify the folder that has its go.mod", a.source)
	}
	theirs, err := modfile.ParseLax(filepath.Join(a.source, "go.mod"), raw, nil)
	if err != nil {
		return nil, err
	}
	sums, err := durable.Read(filepath.Join(source, "go.sum"), maxModuleFile)
	if err != nil {
		return nil, err
	}
	mod += fmt.Sprintf("\nrequire %s v0.0.0\n\nrequire (\n", ownModule)
	for _, r := range theirs.Require {
		mod += fmt.Sprintf("\t%s %s // indirect\n", r.Mod.Path, r.Mod.Version)
	}
	path := modfile.AutoQuote(filepath.ToSlash(source))
	mod += fmt.Sprintf(")\n\nreplace %s => %s\n", ownModule, path)
	a.source, a.complete = source, true
	return []files.New{
		{Name: "go.mod", Content: mod}, {Name: "go.sum", Content: string(sums)},
		{Name: "go.work", Content: fmt.Sprintf("go %s\n\nuse (\n\t.\n\t%s\n)\n", goVersion, path)}, // editors then work on both
	}, nil
}

// tidy has the go command complete go.mod and write go.sum. If that fails, as without a network, it is the user's first step.
func (a *newApp) tidy(ctx context.Context, s *cli.Streams) {
	if a.version == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, patienceOfTidy)
	defer cancel()
	cmd := exec.CommandContext(ctx, "go", "mod", "tidy")
	cmd.Dir, cmd.Env = a.dir, append(slices.Clone(s.Env), "GOWORK=off")
	done := connect.Patiently(s, "'go mod tidy'", patienceOfTidy)
	out, err := cmd.CombinedOutput()
	done()
	if a.complete = err == nil; !a.complete {
		said := strings.TrimSpace(string(out))
		s.Notice(fmt.Sprintf("go.sum is missing, because 'go mod tidy' has failed (%v): %s", err, strings.TrimSpace(said[strings.LastIndexByte(said, '\n')+1:])))
	}
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}
