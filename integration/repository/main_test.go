package repository

import (
	"os"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
)

func TestMain(m *testing.M) {
	os.Exit(harness.Run(m))
}
