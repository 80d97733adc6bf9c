package state

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Earlier releases, and programs that use kds/client directly, record no holds. The cluster knows them from a policy's Uses only.
// Marks tell these builds from the others.
const (
	maxBuildMarks = 2 * MaxUses // of one policy
	buildMarkSize = 32
)

// buildID is the start of a hash of a build. Only builds that a policy lets in have one.
type buildID [16]byte

func buildIDOf(tee string, measurement []byte) buildID {
	sum := sha256.Sum256(append([]byte("claviger/build/v1/"+tee+"/"), measurement...))
	return buildID(sum[:])
}

func (u *Use) build() buildID { return buildIDOf(u.TEE, u.Measurement) }

// buildMarks are the marks of one policy, oldest first.
type buildMarks struct {
	_      struct{} `cbor:",toarray"`
	Policy [32]byte
	Marks  []buildMark
}

type buildMark struct {
	_       struct{} `cbor:",toarray"`
	Build   buildID
	Records bool // true: the build records holds; false: such a build came after its last key
}

func (b *buildMarks) size() int { return holdOverhead + buildMarkSize*len(b.Marks) }

func (s *holds) marksOf(policy [32]byte) []buildMark {
	if b, ok := s.builds.get(policy[:]); ok {
		return b.(*buildMarks).Marks
	}
	return nil
}

func findMark(marks []buildMark, id buildID) int {
	return slices.IndexFunc(marks, func(m buildMark) bool { return m.Build == id })
}

// setMarks replaces the marks of a policy, if there is room. A build without a mark prevents a retirement, which is the safe side.
func (s *holds) setMarks(policy [32]byte, marks []buildMark) bool {
	next := &buildMarks{Policy: policy, Marks: marks}
	total := s.policies + next.size()
	if old, ok := s.builds.get(policy[:]); ok {
		total -= old.(*buildMarks).size()
	}
	if total > policyHoldsRoom {
		return false
	}
	s.builds.put(policy[:], next)
	s.policies = total
	return true
}

// markRecording notes that a build records holds, and reports whether that is new. Builds of the same TEE that got keys before and
// record none count as replaced by it.
func (s *holds) markRecording(p *Policy, tee string, measurement []byte) bool {
	id, marks := buildIDOf(tee, measurement), s.marksOf(p.ID)
	if at := findMark(marks, id); at >= 0 && marks[at].Records {
		return false
	}
	marks = slices.DeleteFunc(slices.Clone(marks), func(m buildMark) bool { return m.Build == id })
	marks = append(marks, buildMark{Build: id, Records: true})
	used := map[buildID]bool{id: true}
	for i := range p.Uses {
		other := p.Uses[i].build()
		used[other] = true
		if p.Uses[i].TEE == tee && findMark(marks, other) < 0 {
			marks = append(marks, buildMark{Build: other})
		}
	}
	for len(marks) > maxBuildMarks {
		at := slices.IndexFunc(marks, func(m buildMark) bool { return !used[m.Build] })
		marks = slices.Delete(marks, at, at+1)
	}
	return s.setMarks(p.ID, marks)
}

// markRunning notes that a build has got a key. So it was not replaced.
func (s *holds) markRunning(policy [32]byte, u *Use) {
	marks := s.marksOf(policy)
	if !slices.ContainsFunc(marks, func(m buildMark) bool { return !m.Records }) {
		return
	}
	if at := findMark(marks, u.build()); at >= 0 && !marks[at].Records {
		s.setMarks(policy, slices.Delete(slices.Clone(marks), at, at+1))
	}
}

// unrecorded returns the builds that got keys which are not retired, and that record no holds. Each has the oldest such counter.
func (s *holds) unrecorded(p *Policy) (list []Need) {
	marks := s.marksOf(p.ID)
	records := func(u *Use) bool {
		at := findMark(marks, u.build())
		return at >= 0 && marks[at].Records
	}
	recorded := map[uint64]bool{} // counters that recording builds have got
	for i := range p.Uses {
		if records(&p.Uses[i]) {
			recorded[p.Uses[i].Counter] = true
		}
	}
	for i := range p.Uses {
		u, id := &p.Uses[i], p.Uses[i].build()
		if u.Counter <= p.Retired || records(u) {
			continue
		}
		name := hex.EncodeToString(id[:8])
		at := slices.IndexFunc(list, func(n Need) bool { return n.Holder.Name == name })
		if at < 0 {
			at, list = len(list), append(list, Need{Holder: api.Holder{Kind: api.HolderBuild, Name: name}, Counter: u.Counter, Use: u})
		}
		list[at].Counter = min(list[at].Counter, u.Counter)
		// An update opens the data of its predecessor, so the two have a counter in common.
		list[at].Replaced = list[at].Replaced || findMark(marks, id) >= 0 && recorded[u.Counter]
	}
	return list
}
