package hosts

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestMain runs a host instead of the tests, if a test has started this process as one.
func TestMain(m *testing.M) {
	if order := os.Getenv(hostVariable); order != "" {
		if err := runChildHost(context.Background(), order); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	testtier.AtOnce(4)
	os.Exit(harness.Run(m))
}
