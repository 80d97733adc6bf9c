package aws

import (
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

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
	build := []string{"go", "build", "-C", checkout, "-o", programs + "/", "./cmd/claviger", "./cmd/claviger-guest", "./cmd/clavigerd-sim"}
	isolate := []string{"unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc", "env", isolatedVariable + "=1"}
	for _, args := range [][]string{build, slices.Concat(isolate, os.Args)} {
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		if err := cmd.Run(); err != nil {
			log.Fatalf("%s: %v", args[0], err)
		}
	}
}
