package main

import (
	"go/token"
	"go/types"
	"maps"
	"slices"
	"testing"
)

// The root package has no relative path that could name its file. If it came back under another import path, every check
// after the recording would report it as gone.
func TestRecordedPackagesKeepTheirImportPaths(t *testing.T) {
	paths := []string{modulePath, modulePath + "/kds", modulePath + "/kds/client"}
	packages := map[string]*types.Package{}
	for _, path := range paths {
		pkg := types.NewPackage(path, "p")
		pkg.Scope().Insert(types.NewVar(token.NoPos, pkg, "X", types.Typ[types.Int]))
		packages[path] = pkg
	}
	c := &checker{here: t.TempDir()}
	if err := c.writeAPI(packages); err != nil {
		t.Fatalf("record the API: %v", err)
	}
	released, err := c.releasedAPI()
	if err != nil {
		t.Fatalf("read the recorded API: %v", err)
	}
	if got := slices.Sorted(maps.Keys(released)); !slices.Equal(got, paths) {
		t.Errorf("recorded packages = %q, want %q", got, paths)
	}
}

func TestSupportedPackagesComeFromOneSectionOfTheManual(t *testing.T) {
	page := "# Go SDK\n`before`\n\n## Supported packages\n\n| Sealing | `claviger`, `enclave/seal` |\n\n## Next\n`after`\n"
	got, err := supportedPackages(page)
	if err != nil {
		t.Fatalf("read the section: %v", err)
	}
	if want := []string{modulePath, modulePath + "/enclave/seal"}; !slices.Equal(got, want) {
		t.Errorf("packages = %q, want %q", got, want)
	}
	if _, err := supportedPackages("# Go SDK\n`claviger`\n"); err == nil {
		t.Error("a page without the section is accepted")
	}
}
