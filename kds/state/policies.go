package state

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Limits of policies.
const (
	MaxTeams = 1024
	// MaxGoverned bounds the bytes of all policies together. No team has a reserved share of them.
	MaxGoverned = 160 << 20
	// reservedPolicyBytes is extra capacity for changes of existing policies, from LevelKeptRoom on. A policy can use it to
	// grow up to maxSizeInReserve bytes.
	reservedPolicyBytes = 13 << 20
	maxSizeInReserve    = govern.MaxStatement
	// maxPast bounds the earlier statements of one policy, in bytes. The oldest are forgotten first.
	maxPast = 64 << 10
	// maxGovernedSize bounds one policy in a snapshot: the statement in force, the earlier ones, and one proposal from each
	// approver. Each statement is counted with two signatures' worth of bytes per approver, which also covers the keys in
	// Proposal.Rejected. The space of one more statement and 96 KiB are left for the other fields.
	maxGovernedSize = maxPast + (govern.MaxApprovers+2)*(govern.MaxStatement+govern.MaxApprovers*(govern.MaxSignature+govern.MaxSignature)) + 96<<10
)

// Policy is the cluster's record of a policy that approvers can change. All its slices are read only.
type Policy struct {
	_        struct{} `cbor:",toarray"`
	ID       [32]byte // hash of its first statement
	Name     string
	Accepted uint64         // how many statements were carried out
	Last     [32]byte       // hash of the last statement that was carried out
	Counter  uint64         // the newest version of its keys, from 1
	Retired  uint64         // the keys of this counter and of all earlier counters are retired; 0 if nothing is retired
	Floors   []govern.Floor // the minimum security version of each product
	InForce  Step           // the statement with the document in force
	Past     []Step         // other statements that were carried out, oldest first, up to maxPast bytes
	Open     []Proposal     // statements that wait for approvals
	Uses     []Use          // the builds that got keys, sorted by day

	// A snapshot stores these two fields from LevelWithdrawals on: see policyExtension.
	floorsBindNamedBuilds bool          // the document came into force at LevelNamedBuilds or later
	withdrawn             []withdrawals // sorted by the approver's key

	versions  keyVersions
	nameTaken bool // see NameTaken; from LevelKeyRecords on

	reopened uint64 // the last epoch in which its approvers have reopened it; from LevelClosing on
	repair   repair
}

// NameTaken reports whether the policy's name belongs to another policy. Such a policy is found only by its id.
func (p *Policy) NameTaken() bool { return p.nameTaken }

// Use records that a build has received keys of a counter. There is one Use for each build and counter. Day is the last day of
// such a release.
type Use struct {
	_           struct{} `cbor:",toarray"`
	Day         uint64   // days since 1970, in UTC
	Counter     uint64   // from LevelSecrets on, 0 means secrets or certificates, which need no key version
	TEE         string
	Measurement []byte // as in Admit
}

// MaxUses is how many uses of a policy are remembered. The oldest are forgotten.
const MaxUses = 128

// Step is a statement that was carried out.
type Step struct {
	_          struct{} `cbor:",toarray"`
	Number     uint64   // position among the policy's statements, from 1
	Time       int64    // Unix seconds, by the clock of the node that received the last signature
	Statement  []byte   // see govern.Statement
	Signatures [][]byte // in the order of the keys that made them
}

// Proposal is a statement that too few approvers have signed.
type Proposal struct {
	_          struct{} `cbor:",toarray"`
	Proposer   []byte   // public SSH key; each approver has at most one open proposal
	Statement  []byte
	Signatures [][]byte // in the order of the keys that made them
	Rejected   [][]byte // keys of approvers who have rejected it
}

// Document reads the document in force.
func (p *Policy) Document() (*govern.Document, error) {
	s, err := govern.Parse(p.InForce.Statement)
	if err != nil {
		return nil, err
	}
	if s.Document == nil {
		return nil, errors.New("state: a statement without a document is in force")
	}
	return s.Document, nil
}

// MentionsKey returns a search of the document in force, which is much cheaper than parsing it, and rules out most policies. The
// search begins with the end of the key, because keys of one type have the same prefix. But anybody can make an RSA key with a given end.
func MentionsKey(wire []byte) func(*Policy) bool {
	const suffixLength = 32
	text := base64.StdEncoding.AppendEncode(nil, wire)
	suffix := text[max(0, len(text)-suffixLength):]
	return func(p *Policy) bool {
		return bytes.Contains(p.InForce.Statement, suffix) && bytes.Contains(p.InForce.Statement, text)
	}
}

// Held returns the floors (minimum security versions) that builds must meet even if the current document names them by
// MRENCLAVE. It returns nil for a document from before LevelNamedBuilds, so that such a document still allows the same builds.
func (p *Policy) Held() []govern.Floor {
	if !p.floorsBindNamedBuilds {
		return nil
	}
	return p.Floors
}

func (s *Step) size() int { return len(s.Statement) + totalBytes(s.Signatures) }

func totalBytes(list [][]byte) (n int) {
	for _, b := range list {
		n += len(b)
	}
	return n
}

// Bytes that a policy is charged for its parts, besides their contents of variable length. All builds must charge the same.
const (
	policyOverhead  = 512
	floorSize       = 80
	counterRootSize = 16
	useOverhead     = 32
)

// size returns how many bytes of MaxGoverned a policy takes.
func (p *Policy) size() int {
	n := policyOverhead + p.InForce.size() + floorSize*len(p.Floors) + counterRootSize*len(p.versions.Roots) + p.repair.size()
	for i := range p.Past {
		n += p.Past[i].size()
	}
	for i := range p.Uses {
		n += useOverhead + len(p.Uses[i].Measurement)
	}
	for i := range p.Open {
		proposal := &p.Open[i]
		n += len(proposal.Proposer) + len(proposal.Statement) + totalBytes(proposal.Signatures) + totalBytes(proposal.Rejected)
	}
	for i := range p.withdrawn {
		n += p.withdrawn[i].size()
	}
	return n
}

// addToPast adds a step to Past. It drops the oldest steps if Past exceeds maxPast bytes.
func (p *Policy) addToPast(s Step) {
	past := append(slices.Clone(p.Past), s)
	slices.SortFunc(past, func(a, b Step) int { return cmp.Compare(a.Number, b.Number) })
	size := 0
	for i := len(past) - 1; i >= 0; i-- {
		size += past[i].size()
		if size > maxPast {
			past = past[i+1:]
			break
		}
	}
	p.Past = past
}

// sameBuildAndCounter reports whether two uses are equal, apart from their day.
func (u *Use) sameBuildAndCounter(o Use) bool {
	return o.Counter == u.Counter && o.TEE == u.TEE && bytes.Equal(o.Measurement, u.Measurement)
}

// usesWith returns the policy's uses with u added. It returns false if they already contain u, with the same or a later day.
func (p *Policy) usesWith(u Use) ([]Use, bool) {
	at := slices.IndexFunc(p.Uses, u.sameBuildAndCounter)
	if at >= 0 && p.Uses[at].Day >= u.Day {
		return nil, false
	}
	list := slices.Clone(p.Uses)
	if at >= 0 {
		list = slices.Delete(list, at, at+1)
	}
	list = append(list, u)
	slices.SortStableFunc(list, func(a, b Use) int { return cmp.Compare(a.Day, b.Day) })
	return list[max(0, len(list)-MaxUses):], true // keep the newest MaxUses
}

// Team names the people who may create policies, and counts the policies that they have created.
type Team struct {
	_       struct{} `cbor:",toarray"`
	Team    api.Team
	Created uint64
}

// policies are all policies that approvers can change. Like all parts of the state, it is a value: the trees never change in
// place.
type policies struct {
	teams     []Team // by name
	byID      tree   // of *Policy
	idsByName tree   // of [32]byte
	usedBytes int
}

func (s *policies) get(id [32]byte) (*Policy, bool) {
	p, ok := s.byID.get(id[:])
	if !ok {
		return nil, false
	}
	return p.(*Policy), true
}

func (s *policies) idOfName(name string) (id [32]byte, ok bool) {
	found, ok := s.idsByName.get([]byte(name))
	if !ok {
		return id, false
	}
	return found.([32]byte), true
}

func (s *policies) len() int { return s.byID.len() }

// roomFor returns how many bytes p may take when it replaces the stored policy with the same id, if there is one. All
// policies together may take capacity bytes.
func (s *policies) roomFor(p *Policy, capacity int) int {
	free := capacity - s.usedBytes
	if old, ok := s.get(p.ID); ok {
		free += old.size()
	}
	return free
}

// putWithin adds or replaces a policy, if all policies together then take at most capacity bytes. If the policy does not
// fit, putWithin drops its Past, and tries again.
func (s *policies) putWithin(p *Policy, capacity int) error {
	room := s.roomFor(p, capacity)
	if p.size() > room {
		p.Past = nil
	}
	size := p.size()
	if size > room {
		return fmt.Errorf("%w: policies take %d bytes", ErrFull, capacity)
	}
	s.byID.put(p.ID[:], p)
	if _, ok := s.idOfName(p.Name); !ok && !p.nameTaken {
		s.idsByName.put([]byte(p.Name), p.ID)
	}
	otherPolicies := capacity - room // room is the capacity minus the bytes of the other policies
	s.usedBytes = otherPolicies + size
	return nil
}

// putPolicy stores a change that people have signed. From LevelKeptRoom on, existing policies have reserved capacity. So
// their approvers can revoke a build, even if one team has filled the rest.
func (d *data) putPolicy(p *Policy) error {
	err := d.policies.putWithin(p, MaxGoverned)
	if err == nil || d.level < LevelKeptRoom {
		return err
	}
	old, ok := d.policies.get(p.ID)
	// The reserve is only for an existing policy, which must either not grow, or stay within maxSizeInReserve.
	if !ok || p.size() > max(old.size(), maxSizeInReserve) {
		return fmt.Errorf("%w; existing policies can still be changed, up to %d bytes each", err, maxSizeInReserve)
	}
	return d.policies.putWithin(p, MaxGoverned+reservedPolicyBytes)
}

func (s *policies) findTeam(name string) (at int, found bool) {
	return slices.BinarySearchFunc(s.teams, name, func(t Team, name string) int { return cmp.Compare(t.Team.Name, name) })
}

// restorePolicies calls readNext to read each of n policies, which must be sorted by id. Together they may take capacity bytes.
func restorePolicies(teams []Team, n uint64, capacity int, readNext func(*Policy) error) (s policies, err error) {
	if len(teams) > MaxTeams || n > api.MaxPolicies {
		return s, ErrFull
	}
	for i := range teams {
		if err := teams[i].checkRestored(); err != nil {
			return s, err
		}
		if i > 0 && teams[i-1].Team.Name >= teams[i].Team.Name {
			return s, errors.New("teams are not sorted")
		}
	}
	s.teams = orNil(teams)
	var previousID []byte
	if n > 0 {
		s.byID.beginBatch()
		s.idsByName.beginBatch()
	}
	for range n {
		p := new(Policy)
		if err := readNext(p); err != nil {
			return s, err
		}
		if err := p.checkRestored(); err != nil {
			return s, err
		}
		if bytes.Compare(previousID, p.ID[:]) >= 0 {
			return s, errors.New("policies are not sorted")
		}
		previousID = p.ID[:]
		s.byID.put(p.ID[:], p)
		if !p.nameTaken {
			if replaced := s.idsByName.put([]byte(p.Name), p.ID); replaced {
				return s, fmt.Errorf("two policies are called %s", p.Name)
			}
		}
		s.usedBytes += p.size()
	}
	if s.usedBytes > capacity {
		return s, errors.New("too many policies")
	}
	if n > 0 {
		s.byID.endBatch()
		s.idsByName.endBatch()
	}
	return s, nil
}

// setTeam adds or replaces a team, and keeps its count of created policies.
func (s *policies) setTeam(t *api.Team) error {
	at, found := s.findTeam(t.Name)
	if !found && len(s.teams) >= MaxTeams {
		return fmt.Errorf("%w: %d teams", ErrFull, MaxTeams)
	}
	list := slices.Clone(s.teams)
	if found {
		list[at].Team = *t
	} else {
		list = slices.Insert(list, at, Team{Team: *t})
	}
	s.teams = list
	return nil
}

// withoutProposals returns the policies that a recovery continues with. Open proposals and their withdrawals are dropped, because
// they name an epoch that has ended.
func (s policies) withoutProposals() policies {
	next := s
	_ = s.forEach(func(p *Policy) error {
		if len(p.Open) > 0 || len(p.withdrawn) > 0 {
			closed := *p
			closed.Open = nil
			closed.withdrawn = nil
			next.usedBytes += closed.size() - p.size()
			next.byID.put(p.ID[:], &closed)
		}
		return nil
	})
	return next
}

// forEach calls f with the policies in the order of their ids, until f fails.
func (s *policies) forEach(f func(*Policy) error) error {
	for _, p := range s.byID.iterateFrom(nil) {
		if err := f(p.(*Policy)); err != nil {
			return err
		}
	}
	return nil
}

// checkRestored refuses a policy from a snapshot that Apply cannot produce. It makes only the checks that need no parsing of
// the statements.
func (p *Policy) checkRestored() error {
	team, _, validName := govern.SplitName(p.Name)
	hasStatementInForce := len(p.InForce.Statement) > 0 && p.InForce.Number > 0 && p.InForce.Number <= p.Accepted
	withinLimits := len(p.Open) <= govern.MaxApprovers && len(p.Floors) <= govern.MaxFloors && len(p.Uses) <= MaxUses
	switch {
	case p.ID == [32]byte{} || p.Last == [32]byte{} || !validName || team == "":
		return errors.New("a policy without an id, a name or a statement")
	// The counter starts at 1, and a statement raises it by at most 1. So Counter-1 cannot exceed Accepted.
	case p.Accepted == 0 || p.Counter == 0 || p.Retired >= p.Counter || p.Counter-1 > p.Accepted:
		return fmt.Errorf("policy %s: key version %d, retired up to %d, after %d statements", p.Name, p.Counter, p.Retired, p.Accepted)
	case !hasStatementInForce || !withinLimits:
		return fmt.Errorf("policy %s: its statements are inconsistent", p.Name)
	case p.Accepted == 1 && (p.ID != p.Last || p.ID != [32]byte(govern.Hash(p.InForce.Statement))):
		return fmt.Errorf("policy %s: its id is not that of its first statement", p.Name)
	}
	for i := range p.Past {
		if (i > 0 && p.Past[i-1].Number >= p.Past[i].Number) || p.Past[i].Number > p.Accepted {
			return fmt.Errorf("policy %s: its history is out of order", p.Name)
		}
	}
	return nil
}

func (t *Team) checkRestored() error {
	if err := t.Team.Check(); err != nil {
		return err
	}
	if t.Created > api.MaxPolicies {
		return fmt.Errorf("team %s has created %d policies", t.Team.Name, t.Created)
	}
	return nil
}

// Policy returns the policy with an id. It is read only.
func (m *Machine) Policy(id [32]byte) (*Policy, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.policies.get(id)
}

// PolicyNamed returns the id of the policy with a name.
func (m *Machine) PolicyNamed(name string) (id [32]byte, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.policies.idOfName(name)
}

// PoliciesOf returns up to limit policies of a team, sorted by name. It skips the names up to and including afterName. The
// policies are read only.
func (m *Machine) PoliciesOf(team, afterName string, limit int) (list []*Policy) {
	m.mu.RLock()
	policies := m.data.policies
	m.mu.RUnlock()
	prefix := team + "/"
	start := max(prefix, afterName+"\x00") // appending a zero byte gives the next possible name
	for name, id := range policies.idsByName.iterateFrom([]byte(start)) {
		if len(list) >= limit || !bytes.HasPrefix(name, []byte(prefix)) {
			break
		}
		if p, ok := policies.get(id.([32]byte)); ok {
			list = append(list, p)
		}
	}
	return list
}

// Teams returns the teams that may create policies, sorted by name. The list is read only.
func (m *Machine) Teams() []Team {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.policies.teams
}

func containsBytes(list [][]byte, b []byte) bool {
	return slices.ContainsFunc(list, func(a []byte) bool { return bytes.Equal(a, b) })
}
