package cluster

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/policy"
)

// checkNewLine refuses a new line of a node policy that lets AMD's machines in without saying so. It also refuses a line for a
// Nitro Enclave.
func checkNewLine(text string) error {
	if c, err := policy.ParseConstraint(text); err == nil && c.AWSKind() == attest.Nitro {
		return cli.Usagef("%q: %w", text, nodepolicy.ErrEnclave)
	}
	for _, weakness := range weaknessesOf(text) {
		switch {
		case errors.Is(weakness, policy.ErrAnyProcessor):
			return cli.Usagef("%q: %v. Add AMDCPU:genoa AMDCPU:turin, and AMDCPU:milan only if you trust that owner with the root secrets", text, weakness)
		case errors.Is(weakness, policy.ErrAnyFirmware):
			return cli.Usagef("%q: %v. Write an AMDTCB for each AMDCPU", text, weakness)
		}
	}
	return nil
}

// weaknessesOf is nil for a text that is no constraint.
func weaknessesOf(text string) []error {
	c, err := policy.ParseConstraint(text)
	if err != nil {
		return nil
	}
	return c.Weaknesses()
}

// warningsOf says why a line of a node policy is weak.
func warningsOf(text string) (says []string) {
	for _, weakness := range weaknessesOf(text) {
		says = append(says, fmt.Sprintf("  WEAK: %v", weakness))
	}
	return says
}
