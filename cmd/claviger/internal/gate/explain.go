package gate

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/registers"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// unrepeatedRevocation must not read as if it applied to a build that an earlier step of the same repair revokes.
const unrepeatedRevocation = "a lost revocation holds only if it is signed again, so one that is in none of the journals does NOT stop its build"

// ExplainStep describes what a statement does. old is the policy's document in force before the statement.
func ExplainStep(st *govern.Statement, old *govern.Document) []string {
	switch st.Kind {
	case govern.Create:
		return st.Document.Describe()
	case govern.Change:
		return access.Differences(old, st.Document)
	case govern.RotateKeys:
		if st.Generation > 0 {
			return []string{fmt.Sprintf("key version %d is derived from the root of generation %d, replacing any other root", st.Counter, st.Generation)}
		}
		return []string{fmt.Sprintf("creates key version %d; earlier versions remain available", st.Counter)}
	case govern.ConfirmRegisters:
		says := registers.Describe(st.Register, st.Name, st.Accept, st.Version)
		if st.Register == "" && st.Accept.IsZero() {
			says = append(says, "on nodes up to 0.14.0, stored SECRETS are released again too, even if their replacement or deletion was lost")
		}
		return says
	case govern.Reopen:
		return append([]string{"the policy releases keys again, to the builds that it then allows", unrepeatedRevocation}, describeWhole(old)...)
	case govern.RetireKeys:
		return explainRetirement(st)
	case govern.DisableKeys:
		return []string{fmt.Sprintf("disables key versions up to %d, until 'claviger key enable %s'. Nothing is lost", st.Counter, st.Name)}
	case govern.EnableKeys:
		return []string{"enables all disabled key versions"}
	case govern.MoveHolders:
		return explainMove(st)
	case govern.SettleHandover:
		return explainHandover(st.Handover)
	}
	return []string{"rejects statement " + st.Proposal.String()}
}

// describeWhole shows the document that a reopening vouches for, if it is known. No rule can prove that the journals
// were complete, so the signers must compare it with what they remember.
func describeWhole(d *govern.Document) []string {
	if d == nil {
		return nil
	}
	return append([]string{"CHECK that this is the whole policy as you want it:"}, d.Describe()...)
}

// explainRetirement describes the effect of a statement that retires key versions on their holders. A holder is a store,
// disk or program that needs a key version.
func explainRetirement(st *govern.Statement) []string {
	says := []string{fmt.Sprintf("PERMANENTLY retires key versions up to %d: data encrypted with them is lost", st.Counter)}
	if st.LoseDataUnsafe {
		says = append(says, "LOSES THE DATA of every store, disk and program that still needs these keys")
	}
	for _, holder := range strings.Fields(st.Gone) {
		says = append(says, holder+" no longer exists: any data that it still has is LOST")
		if holder == api.HolderBuild+":"+api.LostHolders {
			says = append(says, "confirms that the inventory lists ALL workloads again, also for later versions")
		}
	}
	return says
}

// explainMove describes a statement that records that holders have re-encrypted their data with another key version.
func explainMove(st *govern.Statement) (says []string) {
	for holder := range strings.FieldsSeq(st.Holders) {
		line := fmt.Sprintf("%s has NO data under a version before %d", holder, st.Counter)
		if holder == api.HolderBuild+":"+api.LostHolders {
			line = "confirms that the inventory lists ALL workloads again, for all versions"
		}
		if strings.HasPrefix(holder, api.HolderProgram+":") {
			line += fmt.Sprintf(", and gets the key of version %s from now on", VersionText(st.Generation, st.Counter))
		}
		says = append(says, line)
	}
	if st.Repeats > 0 {
		says = append(says, fmt.Sprintf("repeats a lost move of epoch %d, and skips holders that have moved since", st.Repeats))
	}
	return says
}

func explainHandover(h *govern.Handover) []string {
	says := []string{fmt.Sprintf("the build %s %s offers keys, and knows them for ever", h.TEE, h.Code)}
	for _, key := range h.Keys {
		switch {
		case h.Reject:
			says = append(says, "REJECTS the key "+key.Name+": programs get another one")
		case key.Replaces:
			says = append(says, "all builds get its key "+key.Name+", which REPLACES the one that they have had")
		default:
			says = append(says, "all builds get its key "+key.Name)
		}
	}
	return says
}

func VersionText(generation, counter uint64) string {
	return workloadkeys.VersionText(api.Version{Generation: generation, Counter: counter})
}
