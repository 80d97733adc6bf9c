package remote_test

import (
	"os"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) {
	testtier.AtOnce(8) // they wait for servers that do not answer
	os.Exit(m.Run())
}
