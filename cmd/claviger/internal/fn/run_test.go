package fn

import (
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

// runClaviger runs the command line in this process.
func runClaviger(t *testing.T, env []string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return clitest.Program(Command, cluster.Command, policy.Command).Output(t, env, args...)
}
