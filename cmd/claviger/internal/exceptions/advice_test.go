package exceptions

import (
	"strings"
	"testing"
)

// 'claviger run' of 0.14.0 prints no constraint, so the advice must say where to get it.
func TestAdviceSaysThatRunPrintsNoConstraint(t *testing.T) {
	for _, want := range []string{"'claviger run' does not print it", "step 4 of UPGRADING.md"} {
		if !strings.Contains(WhatTheChecksNeed, want) {
			t.Errorf("no %q in:\n%s", want, WhatTheChecksNeed)
		}
	}
}
