package cluster

import (
	"os"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) {
	testtier.AtOnce(6) // the tests mostly wait for elections and reboots
	os.Exit(m.Run())
}
