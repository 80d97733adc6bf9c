package state

import (
	"bytes"
	"fmt"
)

// Releases records releases that arrived together. Each is held to the state as a Release or ReleaseGoverned of its own would be, in
// their order, and has its own result: one that is void harms no other.
type Releases struct {
	_         struct{}   `cbor:",toarray"`
	Decisions []Decision // 1 to MaxReleases, distinct
	Leaves    []DecidedLeaf
}

// Decision is what releases to one build were decided under.
type Decision struct {
	_          struct{} `cbor:",toarray"`
	Basis      Basis
	Generation uint64 // of the root the keys come from
	Use        Use    // who gets keys of a policy; zero for a constraint
}

// DecidedLeaf is one release.
type DecidedLeaf struct {
	_        struct{} `cbor:",toarray"`
	Decision uint64   // place in the list
	Leaf     [32]byte // api.Commitment
}

// MaxReleases is how many releases an entry has at most. However different they are, so many fit into MaxEntry bytes.
const MaxReleases = 224

// ReleasedTogether is the result of Releases.
type ReleasedTogether struct {
	Head    // of the log after all of them: one signature serves them all
	Results []ReleaseResult

	before frontier // the log before them
	leaves [][32]byte
}

// ReleaseResult is what became of one release.
type ReleaseResult struct {
	Index uint64 // of its leaf
	Err   error  // why there is none: the reason for which it would be rejected alone
}

// Proofs returns what gives the proof that the leaf with an index is in the log of Head. It is for the releases that counted, and safe for
// concurrent use.
func (r *ReleasedTogether) Proofs() func(index uint64) [][32]byte {
	tree := newRecent(r.before)
	tree.add(r.leaves)
	return func(index uint64) [][32]byte {
		proof, _ := tree.prove(index, r.Size)
		return proof
	}
}

// Joining is a release on its way into an entry with others.
type Joining struct {
	decision Decision
	leaf     [32]byte
}

// Join takes a *Release or a *ReleaseGoverned. It refuses what would spoil the entry for the others.
func Join(e Entry) (j Joining, err error) {
	switch e := e.(type) {
	case *Release:
		j.decide(e)
	case *ReleaseGoverned:
		j.decide(&e.Release)
		j.decision.Basis.Policy, j.decision.Basis.Last, j.decision.Use = e.Policy, e.Last, e.Use
	default:
		return j, fmt.Errorf("%w: %T is no release", ErrEntry, e)
	}
	if j.leaf == [32]byte{} {
		return j, fmt.Errorf("%w: zero leaf", ErrEntry)
	}
	return j, j.decision.check()
}

func (j *Joining) decide(e *Release) {
	j.leaf = e.Leaf
	j.decision = Decision{Generation: e.Generation, Basis: Basis{
		Epoch: e.Epoch, NodePolicy: e.NodePolicy, CollateralKey: e.CollateralKey, CollateralVersion: e.CollateralVersion}}
}

// Together makes one entry of releases, in their order.
func Together(list []Joining) *Releases {
	e := &Releases{Leaves: make([]DecidedLeaf, len(list))}
	for i := range list {
		at := 0
		for at < len(e.Decisions) && !e.Decisions[at].same(&list[i].decision) {
			at++
		}
		if at == len(e.Decisions) {
			e.Decisions = append(e.Decisions, list[i].decision)
		}
		e.Leaves[i] = DecidedLeaf{Decision: uint64(at), Leaf: list[i].leaf}
	}
	return e
}

func (d *Decision) same(o *Decision) bool {
	return d.Basis == o.Basis && d.Generation == o.Generation && d.Use.same(&o.Use)
}

func (u *Use) same(o *Use) bool {
	return u.Day == o.Day && u.Counter == o.Counter && u.TEE == o.TEE && bytes.Equal(u.Measurement, o.Measurement)
}

func (*Releases) kind() uint64 { return kindReleases }

func (e *Releases) needs() uint64 {
	needs := uint64(LevelBatches)
	for i := range e.Decisions {
		d := &e.Decisions[i]
		needs = max(needs, d.Basis.CollateralKey.needs())
		if d.governed() {
			needs = max(needs, d.Use.needs())
		}
	}
	return needs
}

func (e *Releases) check() error {
	if len(e.Leaves) == 0 || len(e.Leaves) > MaxReleases || len(e.Decisions) == 0 || len(e.Decisions) > len(e.Leaves) {
		return fmt.Errorf("%w: %d releases by %d decisions, want 1 to %d", ErrEntry, len(e.Leaves), len(e.Decisions), MaxReleases)
	}
	for i := range e.Decisions {
		if err := e.Decisions[i].check(); err != nil {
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

func (d *Decision) governed() bool { return d.Basis.Policy != [32]byte{} }

func (d *Decision) check() error {
	if err := d.Basis.check(); err != nil {
		return err
	}
	if d.governed() {
		return d.Use.check()
	}
	if !d.Use.same(new(Use)) {
		return fmt.Errorf("%w: the use of a policy without the policy", ErrEntry)
	}
	return nil
}

// void returns nil while a decision is in force, or what a release by it would be rejected for alone.
func (d *data) void(by *Decision) error {
	b := &by.Basis
	if by.governed() {
		if err := d.inForce(b.Policy, b.Last); err != nil {
			return err
		}
	}
	return d.allows(&Release{Epoch: b.Epoch, Generation: by.Generation, NodePolicy: b.NodePolicy,
		CollateralKey: b.CollateralKey, CollateralVersion: b.CollateralVersion})
}

// record records those whose decisions are in force, and up to so many of them for constraints. None of them changes what another was
// decided under.
func (d *data) record(e *Releases, constraints uint64) ReleasedTogether {
	void := make([]error, len(e.Decisions))
	for i := range e.Decisions {
		void[i] = d.void(&e.Decisions[i])
	}
	out := ReleasedTogether{Results: make([]ReleaseResult, len(e.Leaves)), before: frontier{size: d.log.size, peaks: d.log.peaks},
		leaves: make([][32]byte, 0, len(e.Leaves))}
	for i := range e.Leaves {
		r, by := &out.Results[i], &e.Decisions[e.Leaves[i].Decision]
		index := d.log.size + uint64(len(out.leaves))
		r.Err = void[e.Leaves[i].Decision]
		switch {
		case r.Err != nil:
		case index >= maxLeaves:
			r.Err = ErrFull
		case by.governed():
		case constraints == 0:
			r.Err = ErrQuota
		default:
			constraints--
		}
		if r.Err != nil {
			continue
		}
		r.Index = index
		out.leaves = append(out.leaves, e.Leaves[i].Leaf)
		if by.governed() {
			d.noteUse(by.Basis.Policy, by.Use)
		}
	}
	d.log = d.log.grown(out.leaves)
	out.Head = Head{d.log.size, d.log.root()}
	return out
}
