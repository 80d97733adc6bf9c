package dev

import (
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/policy"
)

// An app for hardware makes no data before it has a policy.
func TestNewAppOnHardwareNeedsAPolicy(t *testing.T) {
	t.Parallel()
	if _, err := policy.ParseConstraint(missingPolicy); err == nil {
		t.Errorf("%s is a constraint", missingPolicy)
	}
	for want, a := range map[string]newApp{missingPolicy: {hardware: true}, "POLICY:4e": {hardware: true, policy: "POLICY:4e"}, "": {}} {
		list, err := a.files()
		if err != nil || !slices.ContainsFunc(list, func(f files.New) bool { return strings.Contains(f.Content, `Policy:  "`+want+`",`) }) {
			t.Errorf("%+v: no Policy %q; %v", a, want, err)
		}
	}
}
