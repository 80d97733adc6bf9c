package state

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// LevelAWS is the feature level from which operators can allow instances and enclaves of AWS.
const LevelAWS = 16

// ErrAWS refuses an entry about evidence of AWS, or a node policy for its instances, while AWS is switched off.
var ErrAWS = errors.New("state: this cluster refuses AWS evidence; its operators allow it with 'claviger cluster aws --allow'")

// The names of AWS's two kinds, as package attest spells them. Both have their set under the name of enclaves.
const (
	teeNitro    = "nitro"
	teeNitroTPM = "nitro-tpm"
)

// awsSetSeconds is how much later a document of AWS must be, to replace the replicated one. Every client brings a newer document, and
// each replacement voids the decisions that are under way.
const awsSetSeconds = secondsPerDay

// Replaces reports whether the entry would replace a set with the values old. They are zero if there is no set.
func (e *PutCollateral) Replaces(old CollateralMeta) bool {
	return e.Meta.Newer(old) && (e.Key.TEE != teeNitro || e.Meta.LatestIssue-old.LatestIssue >= awsSetSeconds)
}

// NamesAWS reports whether a node policy has a constraint for instances of AWS. The constraints must be canonical.
func NamesAWS(nodePolicy []string) bool {
	return slices.ContainsFunc(nodePolicy, func(text string) bool { return strings.Contains(" "+text, " NITROTPM:") })
}

// AllowsAWS returns only the field AWS of the View.
func (m *Machine) AllowsAWS() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.allowsAWS
}

// ConstraintsHalfFull reports whether constraints have used half of their room for registers, for bindings or for holds. Removed
// names count as registers, because each register can become one.
func (m *Machine) ConstraintsHalfFull() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	r, use := &m.data.registers, m.data.registers.constraintUse
	return use.registers+use.removed >= MaxRegisters/4 || use.bindings-min(r.droppedBindings, maxFreedPlaces) >= MaxRegisterBindings/4 ||
		m.data.holds.constraintBytes >= constraintHoldsRoom/2
}

// switchAWS allows or refuses AWS. It does not switch AWS off while nodes depend on it, because they could never start again.
func (d *data) switchAWS(allow bool) error {
	if i := slices.IndexFunc(d.members, func(m Member) bool { return m.TEE == teeNitroTPM }); i >= 0 && !allow {
		return fmt.Errorf("%w: node %s runs on AWS; first move it to another kind of machine, or remove its slot", ErrStatement, d.members[i].Slot)
	}
	if NamesAWS(d.nodeConstraints) && !allow {
		return fmt.Errorf("%w: the node policy names AWS instances; first remove them with 'claviger cluster policy --remove'", ErrStatement)
	}
	d.allowsAWS = allow
	return nil
}

// checkCollateralCurrent refuses a decision about evidence if its collateral has changed since. It also refuses a decision about
// evidence of AWS while AWS is switched off.
func (d *data) checkCollateralCurrent(key CollateralKey, version uint64) error {
	switch {
	case key.TEE == teeNitro && !d.allowsAWS:
		return ErrAWS
	case !d.collateral.isCurrent(key, version):
		return ErrCollateral
	}
	return nil
}

// writeAWS writes the last value of a snapshot, from LevelAWS on.
func (d *data) writeAWS(w io.Writer) (int64, error) {
	if d.level < LevelAWS {
		return 0, nil
	}
	out := newValueWriter(w)
	out.write(d.allowsAWS)
	return out.flush()
}

// restoreAWS reads the switch. Members and node policy must be restored first.
func (d *data) restoreAWS(src *snapshotReader) error {
	if d.level < LevelAWS {
		return nil
	}
	if err := src.readValue(1, &d.allowsAWS); err != nil {
		return err
	}
	if !d.allowsAWS && slices.ContainsFunc(d.members, func(m Member) bool { return m.TEE == teeNitroTPM }) {
		return errors.New("a member runs on AWS, and AWS is switched off")
	}
	return nil
}
