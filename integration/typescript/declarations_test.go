package typescript

import (
	"os/exec"
	"testing"

	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TypeScript before 5.7 rejects the type parameter of typed arrays, which newer compilers infer.
func TestTypeScriptDeclarationsSuitOlderCompilers(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), "node", "node_modules/typescript/bin/tsc", "-p", "tsconfig.build.json", "--emitDeclarationOnly", "--outDir", dir)
	build.Dir = repo.TypeScriptClient
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("emit the declarations with tsc: %v: %s", err, out)
	}
	search := exec.CommandContext(t.Context(), "grep", "-rE", "([0-9]Array|DataView)<", dir)
	if out, err := search.CombinedOutput(); search.ProcessState.ExitCode() != 1 {
		t.Errorf("the declarations have typed arrays with a type parameter; declare them as Bytes (grep: %v):\n%s", err, out)
	}
}
