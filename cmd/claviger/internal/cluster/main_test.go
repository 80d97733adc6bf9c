package cluster_test

import (
	"os"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/operate"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) {
	testtier.AtOnce(6) // the tests mostly wait for elections and reboots
	cluster.WholeCommand = operate.Command
	os.Exit(m.Run())
}
