package dev

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/modfile"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/policy"
)

// An app for hardware makes no data before it has a policy.
func TestNewAppOnHardwareNeedsAPolicy(t *testing.T) {
	t.Parallel()
	if _, err := policy.ParseConstraint(missingPolicy); err == nil {
		t.Errorf("%s is a constraint", missingPolicy)
	}
	for want, a := range map[string]newApp{missingPolicy: {hardware: true}, "POLICY:4e": {hardware: true, policy: "POLICY:4e"}, "": {}} {
		list, err := a.files()
		if err != nil || !slices.ContainsFunc(list, func(f files.New) bool { return strings.Contains(f.Content, `Policy:  "`+want+`",`) }) {
			t.Errorf("%+v: no Policy %q; %v", a, want, err)
		}
	}
}

// An app for a checkout needs neither go.work, which git ignores, nor a network.
func TestAppsBuildWithACheckout(t *testing.T) {
	t.Parallel()
	a := newApp{name: "notes", source: "../../../.."}
	list, err := a.module()
	if err != nil || !slices.Equal(files.Names(list), []string{"go.mod", "go.sum", "go.work"}) {
		t.Fatalf("%v, %v", files.Names(list), err)
	}
	mod, err := modfile.Parse("go.mod", []byte(list[0].Content), nil)
	if err != nil || len(mod.Replace) != 1 || !exists(filepath.Join(mod.Replace[0].New.Path, "go.sum")) || !filepath.IsAbs(mod.Replace[0].New.Path) {
		t.Fatalf("%v in\n%s", err, list[0].Content)
	}
	for _, r := range mod.Require[1:] {
		if !strings.Contains(list[1].Content, r.Mod.Path+" "+r.Mod.Version+"/go.mod ") {
			t.Errorf("go.sum lacks %s", r.Mod)
		}
	}
}

// The README of a new app says how to get its hashes before it has ever run.
func TestNewAppNamesTheCommandsForItsHashes(t *testing.T) {
	t.Parallel()
	a := newApp{name: "notes"}
	list, err := a.files()
	for _, command := range []string{"ego uniqueid notes ", "ego signerid notes "} {
		if !slices.ContainsFunc(list, func(f files.New) bool { return f.Name == "README.md" && strings.Contains(f.Content, command) }) {
			t.Errorf("README.md lacks %q; %v", command, err)
		}
	}
}
