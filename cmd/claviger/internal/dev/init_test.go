package dev

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/modfile"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/policy"
)

// A new app for hardware gets an invalid placeholder as its policy, so that it cannot store data until the developer sets a real one.
func TestNewAppOnHardwareNeedsAPolicy(t *testing.T) {
	t.Parallel()
	if _, err := policy.ParseConstraint(missingPolicy); err == nil {
		t.Errorf("the placeholder %s parses as a constraint, want an error", missingPolicy)
	}
	for want, a := range map[string]newApp{missingPolicy: {hardware: true}, "POLICY:4e": {hardware: true, policy: "POLICY:4e"}, "": {}} {
		list, err := a.templateFiles()
		if err != nil || !slices.ContainsFunc(list, func(f files.New) bool { return strings.Contains(f.Content, `Policy:  "`+want+`",`) }) {
			t.Errorf("the files of %+v do not set Policy to %q (error: %v)", a, want, err)
		}
	}
}

// An app that is created from a checkout of Claviger must build without go.work, which git ignores, and without a network.
func TestAppsBuildWithACheckout(t *testing.T) {
	t.Parallel()
	a := newApp{name: "notes", source: "../../../.."}
	list, err := a.moduleFiles()
	if err != nil || !slices.Equal(files.Names(list), []string{"go.mod", "go.sum", "go.work"}) {
		t.Fatalf("module files = %v, %v; want go.mod, go.sum and go.work", files.Names(list), err)
	}
	mod, err := modfile.Parse("go.mod", []byte(list[0].Content), nil)
	if err != nil || len(mod.Replace) != 1 || !exists(filepath.Join(mod.Replace[0].New.Path, "go.sum")) || !filepath.IsAbs(mod.Replace[0].New.Path) {
		t.Fatalf("parse go.mod: error %v; want one replace directive with the checkout's absolute path:\n%s", err, list[0].Content)
	}
	for _, r := range mod.Require[1:] {
		if !strings.Contains(list[1].Content, r.Mod.Path+" "+r.Mod.Version+"/go.mod ") {
			t.Errorf("go.sum lacks %s", r.Mod)
		}
	}
}

// A release binary knows no checkout, so it must say how the new module can use one.
func TestNewModuleWithoutSourcesNamesTheWayToACheckout(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		app        newApp
		wantAdvice bool
	}{
		"a checkout":           {newApp{source: "/src/claviger"}, false},
		"no version":           {newApp{}, true},
		"a failed go mod tidy": {newApp{version: "v0.11.0", dir: filepath.Join(t.TempDir(), "missing")}, true},
	} {
		var notices strings.Builder
		c.app.runModTidy(t.Context(), &cli.Streams{Err: &notices})
		if got := strings.Contains(notices.String(), "go mod edit -replace"); got != c.wantAdvice {
			t.Errorf("%s: advises a checkout = %v, want %v:\n%s", name, got, c.wantAdvice, &notices)
		}
	}
}

// The README of a new app says how to get its hashes before it has ever run.
func TestNewAppNamesTheCommandsForItsHashes(t *testing.T) {
	t.Parallel()
	a := newApp{name: "notes"}
	list, err := a.templateFiles()
	for _, command := range []string{"ego uniqueid notes ", "ego signerid notes "} {
		if !slices.ContainsFunc(list, func(f files.New) bool { return f.Name == "README.md" && strings.Contains(f.Content, command) }) {
			t.Errorf("README.md lacks %q; %v", command, err)
		}
	}
}

// 'ego sign' measures the program and each embedded file, so neither may depend on the folder or the machine of the build.
func TestNewAppHasAReproducibleEnclave(t *testing.T) {
	t.Parallel()
	a := newApp{name: "notes"}
	list, err := a.templateFiles()
	if err != nil {
		t.Fatal(err)
	}
	project := map[string]string{}
	for _, f := range list {
		project[f.Name] = f.Content
	}
	var enclave struct{ Files []struct{ Source string } }
	if err := json.Unmarshal([]byte(project["enclave.json"]), &enclave); err != nil {
		t.Fatal(err)
	}
	for _, f := range enclave.Files {
		if project[f.Source] == "" {
			t.Errorf("enclave.json embeds %s, which is not in the project", f.Source)
		}
	}
	if !strings.Contains(project["roots_ego.go"], "x509roots/fallback") {
		t.Error("the enclave has no TLS roots, so it cannot fetch collateral")
	}

	// A build by hand gives an MRENCLAVE that depends on how it was typed.
	if readme := project["README.md"]; !strings.Contains(readme, "/deploy/ego/build .\n") || strings.Contains(readme, "ego sign\n") {
		t.Errorf("README.md does not build with the script:\n%s", readme)
	}
}
