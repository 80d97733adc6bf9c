package dev

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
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
	"github.com/claviger/claviger/internal/lazyregexp"
)

const (
	ownModule     = "github.com/claviger/claviger"
	goVersion     = "1.26.0" // the Go version that Claviger's module requires
	maxModuleFile = 1 << 20  // the maximum size of go.mod and of go.sum, in bytes
)

// checkoutAdvice repairs a new module that cannot find Claviger's. Repeating the command with --source would fail, because the folder exists.
const checkoutAdvice = "To use a checkout of it, run 'go mod edit -replace " + ownModule + "=CHECKOUT' and 'go mod tidy' in the new folder. " +
	"Next time, pass --source CHECKOUT"

// fetchableVersion matches a version that the go command can download: a release, or a commit that was built without
// local changes.
var fetchableVersion = lazyregexp.New(`^v[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?$`)

// ownSource returns where the sources of this binary are: either the directory of a checkout, or a version of the
// module. Both results are empty if that is unknown.
func ownSource() (checkout, version string) {
	// A binary from 'go install …@VERSION' has a module checksum. Its sources are in the module cache, which is not a
	// checkout.
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Sum != "" {
		return "", info.Main.Version
	}
	if _, file, _, ok := runtime.Caller(0); ok && filepath.IsAbs(file) { // release builds have no absolute paths
		// Look for go.mod in each directory from that of this source file up to, but not including, the root.
		for dir := filepath.Dir(file); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			if exists(filepath.Join(dir, "go.mod")) {
				return dir, ""
			}
		}
	}
	version = buildinfo.Read().Version
	if !fetchableVersion.MatchString(version) {
		return "", ""
	}
	return "", version
}

// moduleFiles returns go.mod and the related files, which select the Claviger sources that the app is built with.
func (a *newApp) moduleFiles() ([]files.New, error) {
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

// moduleOfCheckout completes the go.mod text mod for a build against a checkout. It copies the checkout's requirements
// and checksums, so it needs no network.
func (a *newApp) moduleOfCheckout(mod string) ([]files.New, error) {
	source, err := filepath.Abs(a.source)
	if err != nil {
		return nil, err
	}
	raw, err := durable.Read(filepath.Join(source, "go.mod"), maxModuleFile)
	if err != nil || modfile.ModulePath(raw) != ownModule {
		return nil, cli.Usagef("--source: %s is not a checkout of Claviger; specify the folder that has its go.mod", a.source)
	}
	checkoutMod, err := modfile.ParseLax(filepath.Join(a.source, "go.mod"), raw, nil)
	if err != nil {
		return nil, err
	}
	sums, err := durable.Read(filepath.Join(source, "go.sum"), maxModuleFile)
	if err != nil {
		return nil, err
	}

	mod += fmt.Sprintf("\nrequire %s v0.0.0\n\nrequire (\n", ownModule)
	for _, r := range checkoutMod.Require {
		mod += fmt.Sprintf("\t%s %s // indirect\n", r.Mod.Path, r.Mod.Version)
	}
	path := modfile.AutoQuote(filepath.ToSlash(source))
	mod += fmt.Sprintf(")\n\nreplace %s => %s\n", ownModule, path)
	a.source = source
	a.tidied = true
	return []files.New{
		{Name: "go.mod", Content: mod},
		{Name: "go.sum", Content: string(sums)},
		// The workspace lets an editor work on both the app and the checkout.
		{Name: "go.work", Content: fmt.Sprintf("go %s\n\nuse (\n\t.\n\t%s\n)\n", goVersion, path)},
	}, nil
}

// runModTidy runs 'go mod tidy' to complete go.mod and write go.sum, if the app requires a version of the module. If
// that fails, for example without a network, the next steps tell the user to run it.
func (a *newApp) runModTidy(ctx context.Context, s *cli.Streams) {
	if a.source != "" {
		return
	}
	if a.version == "" {
		s.Notice("this binary does not know where Claviger's Go module is. " + checkoutAdvice)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, tidyTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "go", "mod", "tidy")
	cmd.Dir = a.dir
	cmd.Env = append(slices.Clone(s.Env), "GOWORK=off")
	stopNotice := connect.Patiently(s, "'go mod tidy'", tidyTimeout)
	out, err := cmd.CombinedOutput()
	stopNotice()
	a.tidied = err == nil
	if err != nil {
		output := strings.TrimSpace(string(out))
		lastLine := output[strings.LastIndexByte(output, '\n')+1:]
		s.Notice(fmt.Sprintf("go.sum is missing, because 'go mod tidy' has failed (%v): %s", err, strings.TrimSpace(lastLine)))
		s.Notice("the go command may be unable to download Claviger's Go module. " + checkoutAdvice)
	}
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}
