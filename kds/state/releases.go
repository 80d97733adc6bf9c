package state

import (
	"bytes"
	"fmt"
)

// Releases records key releases that arrived together. They are checked in order, each like a single Release or
// ReleaseGoverned. Each release has its own result, so a refused release does not affect the others.
type Releases struct {
	_         struct{}   `cbor:",toarray"`
	Decisions []Decision // 1 to MaxReleases, distinct
	Leaves    []DecidedLeaf
}

// Decision describes the state that a node used when it approved releases to one build.
type Decision struct {
	_          struct{} `cbor:",toarray"`
	Basis      Basis
	Generation uint64 // of the root the keys come from
	Use        Use    // the build that gets keys of a policy; zero for a constraint
}

// DecidedLeaf is one release.
type DecidedLeaf struct {
	_        struct{} `cbor:",toarray"`
	Decision uint64   // index in Releases.Decisions
	Leaf     [32]byte // api.Commitment
}

// MaxReleases is the largest number of releases in one entry. A full entry fits into MaxEntry bytes, even if each release has
// its own decision. The exception is EC2 instances, whose measurements are longer: only 200 releases to them fit if each has its
// own decision.
const MaxReleases = 224

// ReleasedTogether is the result of Releases.
type ReleasedTogether struct {
	Head    // the log's head after all releases, so one signature covers them all
	Results []ReleaseResult

	logBefore frontier
	leaves    [][32]byte
}

// ReleaseResult is the result of one release.
type ReleaseResult struct {
	Index uint64 // of its leaf
	Err   error  // set if the release was refused; the same error as for a single Release
}

// Proofs returns a function that makes the inclusion proof of a leaf against Head. The function works only for the accepted
// releases of this entry. It is safe for concurrent use.
func (r *ReleasedTogether) Proofs() func(index uint64) [][32]byte {
	tree := newProofTree(r.logBefore)
	tree.addLeaves(r.leaves)
	return func(index uint64) [][32]byte {
		proof, _ := tree.proveInclusion(index, r.Size)
		return proof
	}
}

// Joining is a release that waits to be batched with other releases into one entry.
type Joining struct {
	decision Decision
	leaf     [32]byte
}

// Join prepares a *Release or a *ReleaseGoverned for a batch. It refuses a malformed release, which would make the whole batch
// invalid.
func Join(e Entry) (j Joining, err error) {
	switch e := e.(type) {
	case *Release:
		j.setRelease(e)
	case *ReleaseGoverned:
		j.setRelease(&e.Release)
		j.decision.Basis.Policy = e.Policy
		j.decision.Basis.Last = e.Last
		j.decision.Use = e.Use
	default:
		return j, fmt.Errorf("%w: %T is not a release", ErrEntry, e)
	}
	if j.leaf == [32]byte{} {
		return j, fmt.Errorf("%w: zero leaf", ErrEntry)
	}
	return j, j.decision.checkWellFormed()
}

func (j *Joining) setRelease(e *Release) {
	j.leaf = e.Leaf
	j.decision = Decision{
		Generation: e.Generation,
		Basis: Basis{
			Epoch:             e.Epoch,
			NodePolicy:        e.NodePolicy,
			CollateralKey:     e.CollateralKey,
			CollateralVersion: e.CollateralVersion,
		},
	}
}

// Together combines releases into one entry, and keeps their order.
func Together(list []Joining) *Releases {
	e := &Releases{Leaves: make([]DecidedLeaf, len(list))}
	for i := range list {
		// Find an equal decision in the entry, or append this one.
		at := 0
		for at < len(e.Decisions) && !e.Decisions[at].equal(&list[i].decision) {
			at++
		}
		if at == len(e.Decisions) {
			e.Decisions = append(e.Decisions, list[i].decision)
		}
		e.Leaves[i] = DecidedLeaf{Decision: uint64(at), Leaf: list[i].leaf}
	}
	return e
}

func (d *Decision) equal(o *Decision) bool {
	return d.Basis == o.Basis && d.Generation == o.Generation && d.Use.equal(&o.Use)
}

func (u *Use) equal(o *Use) bool {
	return u.Day == o.Day && u.Counter == o.Counter && u.TEE == o.TEE && bytes.Equal(u.Measurement, o.Measurement)
}

func (*Releases) kindNumber() uint64 { return kindReleases }

func (e *Releases) requiredLevel() uint64 {
	needs := uint64(LevelBatches)
	for i := range e.Decisions {
		d := &e.Decisions[i]
		needs = max(needs, d.Basis.CollateralKey.requiredLevel())
		if d.hasPolicy() {
			needs = max(needs, d.Use.requiredLevel())
		}
	}
	return needs
}

func (e *Releases) checkWellFormed() error {
	if len(e.Leaves) == 0 || len(e.Leaves) > MaxReleases || len(e.Decisions) == 0 || len(e.Decisions) > len(e.Leaves) {
		return fmt.Errorf("%w: %d releases by %d decisions, want 1 to %d", ErrEntry, len(e.Leaves), len(e.Decisions), MaxReleases)
	}
	for i := range e.Decisions {
		if err := e.Decisions[i].checkWellFormed(); err != nil {
			return err
		}
	}
	for i := range e.Leaves {
		if l := &e.Leaves[i]; l.Decision >= uint64(len(e.Decisions)) || l.Leaf == [32]byte{} {
			return fmt.Errorf("%w: release %d has no decision, or a zero leaf", ErrEntry, i)
		}
	}
	return nil
}

func (e *Releases) decisionOf(leaf int) *Decision { return &e.Decisions[e.Leaves[leaf].Decision] }

func (d *Decision) hasPolicy() bool { return d.Basis.Policy != [32]byte{} }

func (d *Decision) checkWellFormed() error {
	if err := d.Basis.checkWellFormed(); err != nil {
		return err
	}
	if d.hasPolicy() {
		return d.Use.checkWellFormed()
	}
	if !d.Use.equal(new(Use)) { // without a policy, Use must be zero
		return fmt.Errorf("%w: the use of a policy without the policy", ErrEntry)
	}
	return nil
}

// checkDecisionCurrent returns the error that a single release under this decision would get, or nil.
func (d *data) checkDecisionCurrent(decision *Decision) error {
	b := &decision.Basis
	if decision.hasPolicy() {
		if err := d.checkPolicyUnchanged(b.Policy, b.Last); err != nil {
			return err
		}
	}
	return d.checkReleaseCurrent(&Release{
		Epoch:             b.Epoch,
		Generation:        decision.Generation,
		NodePolicy:        b.NodePolicy,
		CollateralKey:     b.CollateralKey,
		CollateralVersion: b.CollateralVersion,
	})
}

// recordReleases records the releases whose decisions are still current. It accepts at most quotaLeft releases for inline
// constraints. Each decision is checked only once, because a release cannot invalidate a decision.
// records has the expanded records of an AuditedReleases, and is nil for other entries.
func (d *data) recordReleases(e *Releases, records [][]byte, quotaLeft uint64) ReleasedTogether {
	decisionErrs := make([]error, len(e.Decisions))
	for i := range e.Decisions {
		decisionErrs[i] = d.checkDecisionCurrent(&e.Decisions[i])
	}

	out := ReleasedTogether{
		Results:   make([]ReleaseResult, len(e.Leaves)),
		logBefore: frontier{size: d.log.size, peaks: d.log.peaks},
		leaves:    make([][32]byte, 0, len(e.Leaves)),
	}
	for i := range e.Leaves {
		release := &e.Leaves[i]
		decision := &e.Decisions[release.Decision]
		result := &out.Results[i]
		index := d.log.size + uint64(len(out.leaves))
		hasRecord := i < len(records) && len(records[i]) > 0
		switch {
		case decisionErrs[release.Decision] != nil:
			result.Err = decisionErrs[release.Decision]
		case d.level >= LevelAudit && decision.hasPolicy() && !hasRecord:
			result.Err = errNoRecord
		case index >= maxLeaves:
			result.Err = ErrFull
		case !decision.hasPolicy() && quotaLeft == 0:
			result.Err = ErrQuota
		}
		if result.Err != nil {
			continue
		}

		result.Index = index
		out.leaves = append(out.leaves, release.Leaf)
		if decision.hasPolicy() {
			d.noteUse(decision.Basis.Policy, decision.Use)
		} else {
			quotaLeft--
		}
	}

	d.appendToTrails(e, records, out.Results)
	d.log = d.log.withLeaves(out.leaves)
	out.Head = Head{d.log.size, d.log.root()}
	return out
}
