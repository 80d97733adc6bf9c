package state

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Builds of earlier software releases, and programs that use kds/client directly, do not record which key versions they
// need (their holds). The cluster knows such builds only from Policy.Uses, which lists the builds that got keys and the
// counter (version number) of those keys. To distinguish them from the other builds, the cluster marks each build that
// does record holds. An unmarked build counts as a holder: it may need the keys that it got.
//
// Three holder names stand for workloads that the cluster cannot list:
//
//   - api.LostHolders: a recovery may have lost them. versions.Checked is the last epoch for which this was settled.
//   - api.OtherHolders: they did not fit into the list. versions.Unlisted has their highest counter.
//   - api.EarlierBuilds: their uses are too old, or were dropped. buildMarks.Earlier has their highest counter.
const (
	maxBuildMarks = 2 * MaxUses // of one policy
	buildMarkSize = 32          // bytes that one mark is charged
)

// buildID is the first 16 bytes of a build's hash. Only builds that a policy allows get a buildID.
type buildID [16]byte

func buildIDOf(tee string, measurement []byte) buildID {
	sum := sha256.Sum256(append([]byte("claviger/build/v1/"+tee+"/"), measurement...))
	return buildID(sum[:])
}

func (u *Use) buildID() buildID { return buildIDOf(u.TEE, u.Measurement) }

// holderName returns the name of the build as a holder of the kind api.HolderBuild.
func (id buildID) holderName() string { return hex.EncodeToString(id[:8]) }

// buildMarks lists the builds that record holds for one policy.
type buildMarks struct {
	_      struct{} `cbor:",toarray"`
	Policy [32]byte
	// Earlier is the highest counter whose holders may be unknown, because its keys were released below LevelHolds, or
	// because its uses were dropped from Policy.Uses.
	Earlier   uint64
	Recording []buildID // builds that record holds, oldest first
}

func (b *buildMarks) size() int { return holdOverhead + buildMarkSize*len(b.Recording) }

// marksOf returns a copy of the marks of a policy. If no marks are stored, all uses of the policy date from below LevelHolds.
func (s *holds) marksOf(p *Policy) (marks buildMarks, stored bool) {
	if b, ok := s.buildMarks.get(p.ID[:]); ok {
		return *b.(*buildMarks), true
	}
	marks.Policy = p.ID
	for i := range p.Uses {
		marks.Earlier = max(marks.Earlier, p.Uses[i].Counter)
	}
	return marks, false
}

// setMarks replaces the marks of a policy. It returns false if they do not fit. Omitting a build from Recording is safe,
// because that can only add a holder. A higher Earlier is lost only if the policy has no stored marks yet.
func (s *holds) setMarks(next buildMarks) bool {
	total := s.policyBytes + next.size()
	if old, ok := s.buildMarks.get(next.Policy[:]); ok {
		total -= old.(*buildMarks).size()
	}
	if total > policyHoldsCapacity {
		return false
	}
	s.buildMarks.put(next.Policy[:], &next)
	s.policyBytes = total
	return true
}

// markRecording marks a build as one that records holds. It returns true if it has stored a new mark, and false if the build
// was marked already or the mark does not fit.
func (s *holds) markRecording(p *Policy, tee string, measurement []byte) bool {
	id := buildIDOf(tee, measurement)
	marks, _ := s.marksOf(p)
	if slices.Contains(marks.Recording, id) {
		return false
	}
	marks.Recording = append(slices.Clone(marks.Recording), id)
	if len(marks.Recording) > maxBuildMarks { // drop the oldest mark of a build that is no longer in p.Uses
		used := map[buildID]bool{}
		for i := range p.Uses {
			used[p.Uses[i].buildID()] = true
		}
		// Such a mark exists, because maxBuildMarks exceeds MaxUses.
		at := slices.IndexFunc(marks.Recording, func(b buildID) bool { return !used[b] })
		marks.Recording = slices.Delete(marks.Recording, at, at+1)
	}
	return s.setMarks(marks)
}

// markUse updates the marks after a use that is new to policy p. newUses is the list that replaces p.Uses. A use that did
// not fit into that list must still count as a holder, so markUse records its counter in Earlier.
func (s *holds) markUse(p *Policy, u Use, newUses []Use) {
	marks, stored := s.marksOf(p)
	earlierBefore := marks.Earlier
	// Only the new use or the policy's oldest use, if it has any, can have been dropped.
	atRisk := append([]Use{u}, p.Uses[:min(1, len(p.Uses))]...)
	for _, use := range atRisk {
		dropped := !slices.ContainsFunc(newUses, use.sameBuildAndCounter)
		if dropped && !slices.Contains(marks.Recording, use.buildID()) {
			marks.Earlier = max(marks.Earlier, use.Counter)
		}
	}
	if !stored || marks.Earlier != earlierBefore {
		s.setMarks(marks)
	}
}

// endBuildHolder records that a holder of the kind api.HolderBuild no longer needs the counters below oldestNeeded. A build
// that asks for such a counter again becomes a holder again.
func (d *data) endBuildHolder(p *Policy, name string, oldestNeeded uint64) error {
	marks, _ := d.holds.marksOf(p)
	switch {
	case name == api.LostHolders:
		p.versions.Checked = d.epoch
	case name == api.OtherHolders && p.versions.Unlisted < oldestNeeded:
		p.versions.Unlisted = 0
	case name == api.OtherHolders || (name == api.EarlierBuilds && marks.Earlier >= oldestNeeded):
		// These unknown holders may have a counter of oldestNeeded or above.
		return errors.New("it may have this version too, so name a later one")
	default:
		return d.holds.forgetUses(p, marks, name, oldestNeeded)
	}
	return nil
}

// forgetUses removes a policy's uses of the counters below oldestNeeded. It does so for the one build with the given name,
// or, if that name is api.EarlierBuilds, for all uses up to marks.Earlier.
func (s *holds) forgetUses(p *Policy, marks buildMarks, name string, oldestNeeded uint64) error {
	p.Uses = orNil(slices.DeleteFunc(slices.Clone(p.Uses), func(u Use) bool {
		if u.Counter == 0 || u.Counter >= oldestNeeded { // counter 0 stands for secrets and certificates
			return false
		}
		if name == api.EarlierBuilds {
			return u.Counter <= marks.Earlier
		}
		return name == u.buildID().holderName()
	}))
	if name == api.EarlierBuilds {
		marks.Earlier = 0
	}
	if !s.setMarks(marks) {
		return ErrHoldRoom
	}
	return nil
}

// MayHaveUnpinnedData reports whether a key name that no program has pinned may have data under a root that a recovery has added.
// That is so if the name was requested with such a root, or if builds that record no holds may still need keys of the policy.
func (m *Machine) MayHaveUnpinnedData(p *Policy, name string) bool {
	s := m.frozenData().holds
	named := s.findRow(p.ID, api.HolderNamed, name)
	usedLaterRoot := named != nil && named.Hold.Generation > api.FirstGeneration
	return usedLaterRoot || len(s.buildsWithoutHolds(p)) > 0
}

// buildsWithoutHolds returns the builds that record no holds, but have received keys that are not retired yet. Each Need has the
// oldest counter of those keys.
//
// A newer build does not prove that these builds are gone. The newer build may be another program, or may run on only some
// machines. So only approvers can declare a build gone.
func (s *holds) buildsWithoutHolds(p *Policy) (list []Need) {
	marks, _ := s.marksOf(p)
	if marks.Earlier > p.Retired {
		list = append(list, Need{Holder: api.Holder{Kind: api.HolderBuild, Name: api.EarlierBuilds}, Counter: p.Retired + 1})
	}
	for i := range p.Uses {
		u := &p.Uses[i]
		id := u.buildID()
		// Skip a use that is retired, that api.EarlierBuilds covers, or whose build records holds.
		if u.Counter <= max(p.Retired, marks.Earlier) || slices.Contains(marks.Recording, id) {
			continue
		}
		name := id.holderName()
		at := slices.IndexFunc(list, func(n Need) bool { return n.Holder.Name == name })
		if at < 0 {
			at = len(list)
			list = append(list, Need{Holder: api.Holder{Kind: api.HolderBuild, Name: name}, Counter: u.Counter, Use: u})
		}
		list[at].Counter = min(list[at].Counter, u.Counter)
	}
	return list
}
