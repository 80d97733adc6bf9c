package main

import (
	"debug/buildinfo"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/mod/module"
)

const ownModule = "github.com/claviger/claviger"

// goModules describes Go and its modules, from the toolchain and the module cache.
type goModules struct {
	goroot, cache string
	described     map[module.Version][]component
}

func newGoModules() (*goModules, error) {
	lines, err := runGo("env", "GOROOT", "GOMODCACHE")
	if err != nil {
		return nil, err
	}
	return &goModules{goroot: lines[0], cache: lines[1], described: map[module.Version][]component{}}, nil
}

func runGo(args ...string) (lines []string, err error) {
	cmd := exec.Command("go", args...)
	cmd.Env = append(os.Environ(), "GOOS=linux", "GOARCH=amd64", "CGO_ENABLED=1") // as for an SGX enclave
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go %s: %w", args[0], err)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n"), nil
}

// linkedInto reads the list of modules that the linker has put into a program.
func (g *goModules) linkedInto(program string) ([]component, error) {
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		return nil, err
	}
	stdlib := goComponent(info.GoVersion)
	stdlib.licences, err = readLicences(g.goroot, "api", "doc", "lib", "misc", "pkg", "src", "test")
	if err != nil {
		return nil, err
	}
	all := []component{stdlib}
	for _, dep := range info.Deps {
		if dep.Replace != nil {
			dep = dep.Replace
		}
		found, err := g.describeModule(module.Version{Path: dep.Path, Version: dep.Version})
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
	}
	for i := range all {
		all[i].shipped = true
	}
	return all, nil
}

// importedBy lists the modules that users compile if they import the module in dir.
func (g *goModules) importedBy(dir string) (all []component, err error) {
	const format = "{{with .Module}}{{.Path}} {{.Version}}{{end}}"
	lines, err := runGo("list", "-C", dir, "-deps", "-buildvcs=false", "-tags=ego", "-f", format, "./...")
	if err != nil {
		return nil, err
	}
	for _, line := range lines {
		if strings.HasPrefix(line, ownModule) {
			continue
		}
		path, version, _ := strings.Cut(line, " ")
		found, err := g.describeModule(module.Version{Path: path, Version: version})
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
	}
	return all, nil
}

// describeModule returns a module, and the code in other languages that it contains.
func (g *goModules) describeModule(m module.Version) ([]component, error) {
	if found, ok := g.described[m]; ok {
		return found, nil
	}
	path, err := module.EscapePath(m.Path)
	if err != nil {
		return nil, err
	}
	version, err := module.EscapeVersion(m.Version)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(g.cache, path+"@"+version)
	licences, err := readLicences(dir, "testdata")
	if err != nil {
		return nil, err
	}
	embedded, err := embeddedIn(m, dir)
	if err != nil {
		return nil, err
	}
	g.described[m] = append(embedded, component{
		name:     m.Path,
		version:  m.Version,
		id:       "pkg:golang/" + m.Path + "@" + strings.ReplaceAll(m.Version, "+", "%2B"),
		source:   "https://pkg.go.dev/" + m.String(),
		licences: licences,
	})
	return g.described[m], nil
}

func goComponent(toolchain string) component {
	version := strings.TrimPrefix(toolchain, "go")
	return component{
		name:    "stdlib", // the name of Go's runtime and library in vulnerability databases
		version: version,
		id:      "pkg:golang/stdlib@" + version,
		source:  "https://go.dev/dl/" + toolchain + ".src.tar.gz",
		remark:  "The runtime and the standard library of Go.",
	}
}

var licenceFileName = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents)([-._].*)?$`)

// readLicences returns the licences and notices in dir and its subfolders. It fails if there are none.
func readLicences(dir string, skippedFolders ...string) (found []licence, err error) {
	files := os.DirFS(dir)
	err = fs.WalkDir(files, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains(skippedFolders, entry.Name()) {
			return fs.SkipDir
		}
		if entry.IsDir() || !licenceFileName.MatchString(entry.Name()) || strings.HasSuffix(path, ".go") {
			return nil
		}
		text, err := fs.ReadFile(files, path)
		found = append(found, licence{file: path, text: string(text)})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the licences in %s: %w", dir, err)
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("%s has no licence file, so its code may not be distributed", dir)
	}
	return found, nil
}
