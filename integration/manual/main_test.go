package manual

import (
	"os"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) {
	testtier.AtOnce(4)
	os.Exit(harness.Run(m))
}

// commandsOfThePages builds the commands that the manual runs on the simulator, and returns their folder.
func commandsOfThePages(t *testing.T) string {
	t.Helper()
	return harness.CommandDir(t, "claviger", "clavigerd-sim", "claviger-fn-sim")
}
