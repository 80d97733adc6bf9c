package dev

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/mod/modfile"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
)

// findProgram reports whether the argument of 'claviger init seal' means a program that exists already. It then
// returns the program's folder and name.
func findProgram(arg string) (dir, name string, found bool) {
	if info, err := os.Stat(arg); err == nil && info.IsDir() {
		full, err := filepath.Abs(arg)
		if err != nil {
			return "", "", false
		}
		// The simulator measures the name that the program opens, and a clone's folder may have another.
		opened := openedName(arg)
		return arg, cmp.Or(opened, filepath.Base(full)), opened != "" || isUsersModule(arg)
	}
	if filepath.Base(arg) != arg {
		return "", "", false
	}
	opened := openedName(".")
	return ".", arg, opened == arg || (opened == "" && isUsersModule("."))
}

// isUsersModule is false for Claviger's own checkout, in which people try the tutorial.
func isUsersModule(dir string) bool {
	raw, err := durable.Read(filepath.Join(dir, "go.mod"), maxModuleFile)
	return err == nil && modfile.ModulePath(raw) != ownModule
}

// openCall matches a call of claviger.Open with a literal name, outside comments.
var openCall = lazyregexp.New(`(?m)^[^/\n]*\bclaviger\.Open\(.*, "([a-z0-9_-]+)"\)`)

// openedName returns the name that the Go files in dir pass to claviger.Open, or "" if it finds none.
func openedName(dir string) string {
	entries, _ := os.ReadDir(dir) // an unreadable folder shows no name
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), ".go") || strings.HasSuffix(entry.Name(), "_test.go") {
			continue
		}
		source, _ := durable.Read(filepath.Join(dir, entry.Name()), maxModuleFile)
		if match := openCall.FindSubmatch(source); match != nil {
			return string(match[1])
		}
	}
	return ""
}

// writeOnlyPin sets up the policy of an existing program, and writes its pin.
func (t sealTemplate) writeOnlyPin(ctx context.Context, s *cli.Streams, dir, name string) error {
	a := t.app
	a.dir = dir
	a.name = name
	if a.policy == "" && !fnsettings.ProjectName.MatchString(name) {
		return cli.Usagef("%q cannot name a development policy: use up to 64 of a-z, 0-9 and '-', or pass --policy", name)
	}
	pinned, err := a.loadClusterFile(s)
	if err != nil {
		return err
	}
	path := filepath.Join(dir, t.pinFile())
	if err := checkReplaceable(path); err != nil {
		return err
	}
	pin, err := t.pinPolicy(ctx, s, pinned)
	if err != nil {
		return err
	}
	if err := files.ReplaceBelow(dir, path, pin); err != nil {
		return err
	}
	return a.printResult(s, []string{t.pinFile()}, func(w io.Writer) {
		exportLine, _ := a.simulatorHints()
		a.printPolicySteps(w, exportLine)
		fmt.Fprintf(w, "The program must embed %s, and pass it to claviger.Open with the name %q.\n", t.pinFile(), name)
		if !a.hardware {
			fmt.Fprintln(w, "This pin works only with your simulator, so do not commit it.")
		}
		if exportLine != "" {
			fmt.Fprintf(w, "\nBefore you run the program, name the simulator:\n\n%s", exportLine)
		}
	})
}

// checkReplaceable returns an error unless a file is missing, is empty, or pins a simulated cluster.
func checkReplaceable(path string) error {
	raw, err := durable.Read(path, clusterfile.MaxFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(raw)) == 0 || pinsSimulator(raw) {
		return nil
	}
	return fmt.Errorf("%s is not the pin of a simulated cluster, so nothing was changed. Move it away, or replace it "+
		"yourself with 'claviger policy show TEAM/NAME --cluster CLUSTER --pin >%s'", path, remedy.Path(path))
}

func pinsSimulator(raw []byte) bool {
	file, err := clusterfile.Parse(raw)
	if err != nil {
		return false
	}
	manifest, err := file.ManifestOf()
	return err == nil && manifest.Root.Simulated
}
