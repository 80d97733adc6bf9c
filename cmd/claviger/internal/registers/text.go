// Package registers has what the commands of operators and approvers share about rollback registers: the texts that signers
// review, and the comparison of a backup with its registers.
package registers

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/kds/api"
)

// WhatConfirming is the help text that explains rollback registers, and what it means to confirm or accept them.
const WhatConfirming = `A rollback register records the latest version of a store or state. After a restore that lost entries, each workload
brings its registers up to date by itself. Only builds up to 0.14.0 need --confirm, to create a store or state, or to
open one that has no receipt. Open their other stores first, because they present no receipt to a confirmed register.

A store restored from a backup is refused, because it looks like a rollback attack. If the backup is the only copy left,
--accept-all resets the registers of all its stores. --accept resets one register to the digest shown in the refusal.
Everything written after the backup is permanently lost.`

// Describe describes a statement about the rollback registers of an owner, which is a constraint or a policy. An
// empty name means all of the owner's registers. If accept is zero, the statement confirms the registers. Any other value
// of accept has a meaning that depends on name:
//
//   - If name is empty, accept is the hash of a backup's list of states.
//   - For a handover register, accept is the policy to which a workload's data migrates.
//   - For any other register, accept is the state that replaces the given version.
func Describe(name, owner string, accept api.ID, version uint64) []string {
	if accept.IsZero() {
		return confirmationText(name, owner)
	}
	if name == "" {
		return []string{
			"the registers of " + owner + " are reset to the states in a backup whose manifest has hash " + accept.String(),
			"to review the manifest and sign, run the command that created this statement with the same backup: --accept-all BACKUP",
		}
	}
	if data, isHandover := handoverSubject(name); isHandover {
		return []string{
			fmt.Sprintf("migrates %s, build %s, to policy %s", data, owner, accept),
			"EVERY build that this policy allows can READ all of it: see 'claviger policy show " + accept.String() + "'",
		}
	}

	current := fmt.Sprintf("this discards its current version %d", version)
	if version == 0 {
		current = "it was never used: if that is unexpected, check the name and the constraint"
	}
	effect := []string{
		"an older copy ROLLS BACK the data, and an empty one RESETS it",
		"if data was written after this state, ALL of that is permanently lost",
		"a revoked build can FORGE a copy with its old keys: check where this one comes from",
	}
	if accept == missingBlob {
		effect = []string{"that is the hash of a missing blob, so this RESETS the state to empty", "ALL its data is permanently lost"}
	}
	accepts := fmt.Sprintf("register %s of %s accepts state %s as the latest", name, owner, accept)
	return slices.Concat([]string{accepts, current}, effect, []string{hostWarning})
}

// missingBlob is the digest that a program reports if it finds no blob of a state. An empty store has no such fixed digest.
var missingBlob = api.ID(sha256.Sum256(nil))

// hostWarning is for signers who have taken their command from a workload's error.
const hostWarning = "the host can hide the newest copy on purpose, to make you sign this: look for that copy first"

// confirmationText describes the confirmation of one register, or of all registers if name is empty.
func confirmationText(name, owner string) []string {
	const newer = "a build up to 0.14.0 then refuses a store that is newer, so first open those that it has"
	if name != "" {
		return []string{fmt.Sprintf("register %s of %s is confirmed as current", name, owner), newer}
	}
	return []string{
		fmt.Sprintf("the registers of %s are confirmed as current, and unknown registers count as new", owner),
		newer,
	}
}

// handoverSubject reports whether name is a special register that hands a workload's data over to a policy. If so, it
// also describes that data.
func handoverSubject(name string) (data string, isHandover bool) {
	if name == register.FunctionsHeir {
		return "all projects of function hosts", true
	}
	appName, isHandover := strings.CutPrefix(name, register.AppHeirPrefix)
	return "the data of the app " + appName, isHandover
}
