package cluster_test

import (
	"os"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/recovery"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) {
	testtier.AtOnce(6) // the tests mostly wait for elections and reboots
	cluster.RecoverCommand = recovery.Command
	os.Exit(m.Run())
}
