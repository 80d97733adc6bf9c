package state

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// ErrAWS means that AWS is switched off. It refuses an entry that rests on evidence from AWS, and a node policy that
// names EC2 instances.
var ErrAWS = errors.New("state: this cluster refuses AWS evidence; its operators allow it with 'claviger cluster aws --allow'")

// The TEE names of Nitro Enclaves and of EC2 instances with NitroTPM, as package attest spells them. The two share one
// set of collateral, which is stored under teeNitro.
const (
	teeNitro    = "nitro"
	teeNitroTPM = "nitro-tpm"
)

// awsRefreshSeconds is how much newer an AWS attestation document must be to replace the replicated one, which serves as
// the collateral for AWS. Every client brings a newer document, and each replacement invalidates the decisions that
// are in progress.
const awsRefreshSeconds = secondsPerDay

// Replaces reports whether the entry would replace the stored set of collateral, whose metadata is old. If no set is
// stored, old is zero. The entry must be newer, and for AWS it must be newer by at least awsRefreshSeconds.
func (e *PutCollateral) Replaces(old CollateralMeta) bool {
	return e.Meta.Newer(old) && (e.Key.TEE != teeNitro || e.Meta.LatestIssue-old.LatestIssue >= awsRefreshSeconds)
}

// NamesAWS reports whether a node policy has a constraint for instances of AWS. The constraints must be canonical.
func NamesAWS(nodePolicy []string) bool {
	return slices.ContainsFunc(nodePolicy, func(text string) bool { return strings.Contains(" "+text, " NITROTPM:") })
}

// AllowsAWS returns the same as View().AWS, without building the whole View.
func (m *Machine) AllowsAWS() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.allowsAWS
}

// ConstraintsHalfFull reports whether inline constraints have used half of any of their three capacities: for rollback
// registers, for bindings (constraints that have registers), or for holds (records of the key versions in use).
// Registers and removed register names are counted together, because each register can become a removed name.
func (m *Machine) ConstraintsHalfFull() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	r := &m.data.registers
	names := r.constraintUse.registers + r.constraintUse.removed
	bindings := r.constraintUse.bindings - min(r.droppedBindings, maxUncountedDropped)
	// Constraints may use half of each limit for registers, so half of their capacity is a quarter of the limit.
	return names >= MaxRegisters/4 || bindings >= MaxRegisterBindings/4 ||
		m.data.holds.constraintBytes >= constraintHoldsCapacity/2
}

// switchAWS allows or refuses AWS. It does not switch AWS off while nodes depend on it, because they could never start again.
func (d *data) switchAWS(allow bool) error {
	if i := slices.IndexFunc(d.members, runsOnAWS); i >= 0 && !allow {
		return fmt.Errorf("%w: node %s runs on AWS; first move it to another kind of machine, or remove its slot",
			ErrStatement, d.members[i].Slot)
	}
	if NamesAWS(d.nodeConstraints) && !allow {
		return fmt.Errorf("%w: the node policy names AWS instances; first remove them with 'claviger cluster policy --remove'", ErrStatement)
	}
	d.allowsAWS = allow
	return nil
}

func runsOnAWS(m Member) bool { return m.TEE == teeNitroTPM }

// checkCollateralCurrent refuses a decision about evidence if the collateral has changed since the decision. It also
// refuses a decision about evidence from AWS while AWS is switched off.
func (d *data) checkCollateralCurrent(key CollateralKey, version uint64) error {
	switch {
	case key.TEE == teeNitro && !d.allowsAWS:
		return ErrAWS
	case !d.collateral.isCurrent(key, version):
		return ErrCollateral
	}
	return nil
}

// writeAWS writes whether AWS is allowed, from LevelAWS on.
func (d *data) writeAWS(w io.Writer) (int64, error) {
	if d.level < LevelAWS {
		return 0, nil
	}
	out := newValueWriter(w)
	out.write(d.allowsAWS)
	return out.flush()
}

// restoreAWS reads whether AWS is allowed. The members and the node policy must be restored first.
func (d *data) restoreAWS(src *snapshotReader) error {
	if d.level < LevelAWS {
		return nil
	}
	if err := src.readValue(boolSize, &d.allowsAWS); err != nil {
		return err
	}
	if !d.allowsAWS && slices.ContainsFunc(d.members, runsOnAWS) {
		return errors.New("a member runs on AWS, and AWS is switched off")
	}
	return nil
}
