package dev

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/modfile"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
)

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
