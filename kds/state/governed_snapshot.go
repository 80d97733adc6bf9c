package state

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

const governedLabel = "claviger/state/v4"

// governedSnapshot is the snapshot format of LevelPolicies. Later formats embed it. The policies come after it as separate
// CBOR values, because there may be very many.
type governedSnapshot struct {
	_        struct{} `cbor:",toarray"`
	Label    string
	State    snapshot
	Roots    [][32]byte
	Shares   shares
	Teams    []Team
	Policies uint64 // how many policies follow
}

// parseGoverned parses a snapshot in the format of LevelPolicies. knownLevel is this build's highest feature level.
func parseGoverned(raw []byte, knownLevel uint64) (*data, error) {
	var s governedSnapshot
	rest, err := api.UnmarshalFirst(raw, maxStateSize, &s)
	switch {
	case err != nil:
		return nil, err
	case s.State.Level > knownLevel:
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, s.State.Level, knownLevel)
	case s.State.Level >= LevelRegisters:
		return nil, fmt.Errorf("no registers at level %d", s.State.Level)
	}
	head := raw[:len(raw)-len(rest)]
	d, err := s.restoreState(func(p *Policy) (err error) {
		rest, err = api.UnmarshalFirst(rest, maxGovernedSize, p)
		return err
	})
	if err != nil {
		return nil, err
	}

	// Encoding the state again must give the same bytes. That proves that no field was ignored.
	reencoded, err := d.encodeSnapshotHead()
	if err != nil {
		return nil, err
	}
	if len(rest) > 0 || !bytes.Equal(reencoded, head) {
		return nil, errExtraData
	}
	return d, nil
}

// errExtraData refuses a snapshot with content that Machine.Snapshot never writes.
var errExtraData = errors.New("it contains unexpected data")

// restoreState builds the state from the snapshot. It calls readNext once for each policy.
func (s *governedSnapshot) restoreState(readNext func(*Policy) error) (*data, error) {
	validLabels := s.Label == governedLabel && s.State.Label == snapshotLabel
	if !validLabels || s.State.Level < LevelPolicies || s.State.isRecovering() {
		return nil, fmt.Errorf("label %.40q at level %d", s.Label, s.State.Level)
	}
	d, err := s.State.restoreState(s.Roots)
	if err != nil {
		return nil, err
	}
	if err := s.Shares.checkRestored(d.adminSequence); err != nil {
		return nil, err
	}
	d.shares = s.Shares
	capacity := MaxGoverned
	if d.level >= LevelKeptRoom {
		capacity += reservedPolicyBytes
	}
	d.policies, err = restorePolicies(s.Teams, s.Policies, capacity, readNext)
	return d, err
}
