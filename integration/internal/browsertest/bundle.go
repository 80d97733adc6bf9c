//go:build unix

package browsertest

import (
	"os"
	"testing"

	"github.com/evanw/esbuild/pkg/api"

	"github.com/claviger/claviger/integration/internal/repo"
)

// NeedPackages skips the test unless the npm packages of the TypeScript client are installed.
func NeedPackages(t *testing.T) {
	t.Helper()
	if _, err := os.Stat(repo.TypeScriptClient + "/node_modules"); err != nil {
		t.Skip("the packages of clients/typescript are not installed: run 'npm ci' there")
	}
}

// Bundle compiles a TypeScript file and its imports into one JavaScript module.
func Bundle(t *testing.T, entry, out string) {
	t.Helper()
	built := api.Build(api.BuildOptions{
		EntryPoints: []string{entry}, Bundle: true, Format: api.FormatESModule, Target: api.ES2022, Outfile: out, Write: true,
		NodePaths: []string{repo.TypeScriptClient + "/node_modules"},
	})
	if len(built.Errors) > 0 {
		t.Fatalf("%+v", built.Errors)
	}
}
