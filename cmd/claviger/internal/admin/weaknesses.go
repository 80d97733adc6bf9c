package admin

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// MilanTrust explains why a policy accepts AMD's Milan only if it names that processor explicitly.
const MilanTrust = "The owner of any Milan machine can forge reports of any code, and then gets the keys."

// OnMilan reports whether a constraint names Milan.
func OnMilan(c policy.Constraint) bool {
	return slices.Contains(strings.Fields(c.String()), "AMDCPU:milan")
}

// weaknessWarnings returns a warning for each weakness of a document's alternatives.
func weaknessWarnings(d *govern.Document) (says []string) {
	mayHavePods := slices.ContainsFunc(d.Allow, pinsInitData)
	for i, a := range d.Allow {
		couldBePod := a.PCRs == nil && (a.TDX != nil || a.SNP != nil)
		if mayHavePods && couldBePod && !pinsInitData(a) {
			says = append(says, fmt.Sprintf("WEAK      alternative %d: it does not pin init data (mrconfigid or host_data), but another one does. "+
				"If this policy is for pods, ANY pod with that guest image can obtain the keys, and your own pods refuse to start", i+1))
		}
		for _, weakness := range a.Weaknesses() {
			says = append(says, fmt.Sprintf("WEAK      alternative %d: %v", i+1, weakness))
		}
	}
	return says
}

// WeaknessesOf describes the weaknesses of a build that the user has named.
func WeaknessesOf(where string, a govern.Alternative) (warnings []string) {
	for _, weakness := range a.Weaknesses() {
		advice := ". Use the constraint that 'claviger here' or 'claviger measure' prints"
		if errors.Is(weakness, policy.ErrAnyACPI) { // its message already includes the remedy
			advice = ""
		}
		warnings = append(warnings, fmt.Sprintf("%s is weak: %v%s.", where, weakness, advice))
	}
	return warnings
}

// pinsInitData reports whether an alternative could identify a pod. A hash of zeros matches every pod that has no init data.
func pinsInitData(a govern.Alternative) bool {
	return (a.TDX != nil && strings.Trim(a.TDX.ConfigID, "0") != "") || (a.SNP != nil && strings.Trim(a.SNP.HostData, "0") != "")
}

// checkNewBuilds refuses a weak alternative that is not in force yet. A missing PCR2 or RTMR0 only gets a warning,
// because released commands and programs name their build without them.
func checkNewBuilds(inForce, proposed []govern.Alternative) error {
	for i, a := range proposed {
		if hasEntry(inForce, a) {
			continue
		}
		for _, weakness := range a.Weaknesses() {
			switch {
			case errors.Is(weakness, policy.ErrAnyDriver), errors.Is(weakness, policy.ErrAnyACPI):
				// These only cause a warning.
			case errors.Is(weakness, policy.ErrAnyProcessor):
				return cli.Usagef("alternative %d: %v. Write 'processors: [genoa, turin]', and add milan only if you accept that", i+1, weakness)
			case errors.Is(weakness, policy.ErrAnyFirmware):
				return cli.Usagef("alternative %d: %v. Write a min_tcb for each of its processors", i+1, weakness)
			default:
				return cli.Usagef("alternative %d: %v. Write two alternatives", i+1, weakness)
			}
		}
	}
	return nil
}
