package main

import (
	"testing"

	"github.com/claviger/claviger/internal/atlength"
	"github.com/claviger/claviger/internal/commandtest"
)

func TestEmptyFlagsAreRefused(t *testing.T) {
	atlength.Only(t)
	t.Parallel()
	commandtest.RefusesEmptyFlags(t, run, "--image-version")
}

func TestLostResultsAreFailures(t *testing.T) {
	atlength.Only(t)
	t.Parallel()
	commandtest.FailsWithoutOutput(t, run)
}
