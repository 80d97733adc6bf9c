package apptest

import (
	"os"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) {
	testtier.AtOnce(8) // they wait for clusters
	os.Exit(m.Run())
}
