package aws

import (
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	tools    = os.Getenv("CLAVIGER_AWS_TOOLS") // see step_aws in .ci/release
	programs = filepath.Join(tools, "claviger")
)

const isolatedVariable = "CLAVIGER_AWS_ISOLATED"

// TestMain builds the programs, and then starts the tests again in namespaces, which have no network and leave no process behind.
func TestMain(m *testing.M) {
	if tools == "" || os.Getenv(isolatedVariable) != "" {
		testtier.AtOnce(4) // the provider mostly waits
		os.Exit(m.Run())
	}
	for _, name := range []string{"claviger", "claviger-guest", "clavigerd-sim"} {
		program := harness.Program{Package: "./cmd/" + name}
		if err := program.Build(filepath.Join(programs, name)); err != nil {
			log.Fatal(err)
		}
	}
	isolate := []string{"--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc", "env", isolatedVariable + "=1"}
	cmd := exec.Command("unshare", slices.Concat(isolate, os.Args)...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		log.Fatalf("run the tests with unshare: %v", err)
	}
}
