package state

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Limits of policies.
const (
	MaxTeams = 1024
	// MaxGoverned bounds the bytes of all policies together, which go to whoever comes first.
	MaxGoverned = 160 << 20
	// keptRoom is beside it from LevelKeptRoom on, for changes of policies that there are, and keptFor the
	// size in bytes up to which a policy gets some of it.
	keptRoom = 13 << 20
	keptFor  = govern.MaxStatement
	// maxPast bounds the earlier statements of one policy, in bytes; the oldest
	// are forgotten first.
	maxPast = 64 << 10
	// maxGovernedSize bounds one policy in a snapshot: what is in force, what was,
	// and what each approver may have proposed.
	maxGovernedSize = maxPast + (govern.MaxApprovers+2)*(govern.MaxStatement+govern.MaxApprovers*(govern.MaxSignature+govern.MaxSignature)) + 96<<10
)

// Policy is a policy that people change, as the cluster keeps it. What it leads
// to is read only.
type Policy struct {
	_        struct{} `cbor:",toarray"`
	ID       [32]byte // hash of its first statement
	Name     string
	Accepted uint64   // statements that were carried out
	Last     [32]byte // the hash of the newest of them
	Counter  uint64   // of its keys, from 1
	Retired  uint64   // keys of this counter, and of those before it, are gone; 0: none are
	Floors   []govern.Floor
	InForce  Step       // the statement with the document in force
	Past     []Step     // other statements that were carried out, oldest first, as far back as there is room
	Open     []Proposal // statements that wait for approvals
	Uses     []Use      // who has got keys, by day; the latest last

	// What a policy has from LevelWithdrawals on: see laterPolicy.
	held      bool          // the document in force came there at LevelNamedBuilds or later
	withdrawn []withdrawals // by key

	versions keyVersions
}

// Use says that a build got keys of a counter. There is one for each build and
// counter, of the last day on which it did.
type Use struct {
	_           struct{} `cbor:",toarray"`
	Day         uint64   // since 1970, in UTC
	Counter     uint64   // 0, from LevelSecrets on: secrets or certificates, which prevent no retirement
	TEE         string
	Measurement []byte // as in Admit
}

// MaxUses is how many uses of a policy are remembered; the oldest are forgotten.
const MaxUses = 128

// Step is a statement that was carried out.
type Step struct {
	_          struct{} `cbor:",toarray"`
	Number     uint64   // in the life of the policy, from 1
	Time       int64    // Unix seconds, by the clock of the node that took the last signature
	Statement  []byte   // see govern.Statement
	Signatures [][]byte // in the order of the keys that made them
}

// Proposal is a statement that too few approvers have signed.
type Proposal struct {
	_          struct{} `cbor:",toarray"`
	Proposer   []byte   // public SSH key; each approver proposes one thing at a time
	Statement  []byte
	Signatures [][]byte // in the order of the keys that made them
	Rejected   [][]byte // keys of approvers who are against it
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

// Held are the floors that hold for the builds, too, which the document in force names: none for one of before LevelNamedBuilds, so
// that it goes on to let in whom it let in.
func (p *Policy) Held() []govern.Floor {
	if !p.held {
		return nil
	}
	return p.Floors
}

func (s *Step) size() int { return len(s.Statement) + total(s.Signatures) }

func total(list [][]byte) (n int) {
	for _, b := range list {
		n += len(b)
	}
	return n
}

// size is what a policy counts for MaxGoverned.
func (p *Policy) size() int {
	n := 512 + p.InForce.size() + 80*len(p.Floors) + 16*len(p.versions.Roots)
	for i := range p.Past {
		n += p.Past[i].size()
	}
	for i := range p.Uses {
		n += 32 + len(p.Uses[i].Measurement)
	}
	for i := range p.Open {
		n += len(p.Open[i].Proposer) + len(p.Open[i].Statement) + total(p.Open[i].Signatures) + total(p.Open[i].Rejected)
	}
	for i := range p.withdrawn {
		n += p.withdrawn[i].size()
	}
	return n
}

// keep moves a step into the past, where there is room for the newest.
func (p *Policy) keep(s Step) {
	past := append(slices.Clone(p.Past), s)
	slices.SortFunc(past, func(a, b Step) int { return cmp.Compare(a.Number, b.Number) })
	for size, i := 0, len(past)-1; i >= 0; i-- {
		if size += past[i].size(); size > maxPast {
			past = past[i+1:]
			break
		}
	}
	p.Past = past
}

// sameKeys reports whether two uses differ in their day at most.
func (u *Use) sameKeys(o Use) bool {
	return o.Counter == u.Counter && o.TEE == u.TEE && bytes.Equal(o.Measurement, u.Measurement)
}

// used returns the uses with one more, or false if it is known already.
func (p *Policy) used(u Use) ([]Use, bool) {
	at := slices.IndexFunc(p.Uses, u.sameKeys)
	if at >= 0 && p.Uses[at].Day >= u.Day {
		return nil, false
	}
	list := slices.Clone(p.Uses)
	if at >= 0 {
		list = slices.Delete(list, at, at+1)
	}
	list = append(list, u)
	slices.SortStableFunc(list, func(a, b Use) int { return cmp.Compare(a.Day, b.Day) })
	return list[max(0, len(list)-MaxUses):], true
}

// Team is who may create policies, and how many there are.
type Team struct {
	_       struct{} `cbor:",toarray"`
	Team    api.Team
	Created uint64
}

// policies are all that people change. Like everything in the state it is a value:
// the trees never change in place.
type policies struct {
	teams []Team // by name
	byID  tree   // of *Policy
	names tree   // of [32]byte, their ids
	bytes int
}

func (s *policies) get(id [32]byte) (*Policy, bool) {
	p, ok := s.byID.get(id[:])
	if !ok {
		return nil, false
	}
	return p.(*Policy), true
}

func (s *policies) named(name string) (id [32]byte, ok bool) {
	found, ok := s.names.get([]byte(name))
	if !ok {
		return id, false
	}
	return found.([32]byte), true
}

func (s *policies) len() int { return s.byID.len() }

// free is how much of a room a policy may take, in place of what it takes now.
func (s *policies) free(p *Policy, all int) int {
	if old, ok := s.get(p.ID); ok {
		all += old.size()
	}
	return all - s.bytes
}

// put replaces a policy, or adds it, where all of them take at most so many bytes. Where there
// is no room, the policy first forgets its own past.
func (s *policies) put(p *Policy, all int) error {
	room := s.free(p, all)
	if p.size() > room {
		p.Past = nil
	}
	size := p.size()
	if size > room {
		return fmt.Errorf("%w: policies take %d bytes", ErrFull, all)
	}
	s.byID.put(p.ID[:], p)
	if id, ok := s.named(p.Name); !ok || id != p.ID {
		s.names.put([]byte(p.Name), p.ID)
	}
	s.bytes = all - room + size
	return nil
}

// putPolicy is put for what people have signed. From LevelKeptRoom on there is some room for policies that are there
// already, so that their approvers can shut a build out though one team has filled the rest.
func (d *data) putPolicy(p *Policy) error {
	err := d.governed.put(p, MaxGoverned)
	if err == nil || d.level < LevelKeptRoom {
		return err
	}
	old, ok := d.governed.get(p.ID)
	if !ok || p.size() > max(old.size(), keptFor) {
		return fmt.Errorf("%w; there is more for changes of those that there are, up to %d each", err, keptFor)
	}
	return d.governed.put(p, MaxGoverned+keptRoom)
}

func (s *policies) team(name string) (at int, found bool) {
	return slices.BinarySearchFunc(s.teams, name, func(t Team, name string) int { return cmp.Compare(t.Team.Name, name) })
}

// restorePolicies reads n policies, in the order of their ids, which take at most so many bytes.
func restorePolicies(teams []Team, n uint64, all int, next func(*Policy) error) (s policies, err error) {
	if len(teams) > MaxTeams || n > api.MaxPolicies {
		return s, ErrFull
	}
	for i := range teams {
		if err := teams[i].check(); err != nil {
			return s, err
		}
		if i > 0 && teams[i-1].Team.Name >= teams[i].Team.Name {
			return s, errors.New("teams are not sorted")
		}
	}
	s.teams = orNil(teams)
	var last []byte
	if n > 0 {
		s.byID.begin()
		s.names.begin()
	}
	for range n {
		p := new(Policy)
		if err := next(p); err != nil {
			return s, err
		}
		if err := p.check(); err != nil {
			return s, err
		}
		if bytes.Compare(last, p.ID[:]) >= 0 {
			return s, errors.New("policies are not sorted")
		}
		last = p.ID[:]
		s.byID.put(p.ID[:], p)
		if twice := s.names.put([]byte(p.Name), p.ID); twice {
			return s, fmt.Errorf("two policies are called %s", p.Name)
		}
		s.bytes += p.size()
	}
	if s.bytes > all {
		return s, errors.New("there is no room for so many policies")
	}
	if n > 0 {
		s.byID.end()
		s.names.end()
	}
	return s, nil
}

// setTeam replaces what is said of a team, and keeps the count.
func (s *policies) setTeam(t *api.Team) error {
	at, found := s.team(t.Name)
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

// settled is what a recovery goes on with: statements that were open name an epoch
// that has ended.
func (s policies) settled() policies {
	next := s
	_ = s.all(func(p *Policy) error {
		if len(p.Open)+len(p.withdrawn) > 0 {
			closed := *p
			closed.Open, closed.withdrawn = nil, nil
			next.bytes += closed.size() - p.size()
			next.byID.put(p.ID[:], &closed)
		}
		return nil
	})
	return next
}

// all calls f with every policy in the order of their ids, until it fails.
func (s *policies) all(f func(*Policy) error) error {
	for _, p := range s.byID.from(nil) {
		if err := f(p.(*Policy)); err != nil {
			return err
		}
	}
	return nil
}

// check finds what no accepted statement would have left behind, as far as that
// shows without reading every document.
func (p *Policy) check() error {
	team, _, named := govern.SplitName(p.Name)
	switch {
	case p.ID == [32]byte{} || p.Last == [32]byte{} || !named || team == "":
		return errors.New("a policy without an id, a name or a statement")
	case p.Accepted == 0 || p.Counter == 0 || p.Retired >= p.Counter || p.Counter-1 > p.Accepted:
		return fmt.Errorf("policy %s: keys of counter %d, retired up to %d, after %d statements", p.Name, p.Counter, p.Retired, p.Accepted)
	case len(p.InForce.Statement) == 0 || p.InForce.Number == 0 || p.InForce.Number > p.Accepted || len(p.Open) > govern.MaxApprovers || len(p.Floors) > govern.MaxFloors || len(p.Uses) > MaxUses:
		return fmt.Errorf("policy %s: its statements do not fit each other", p.Name)
	case p.Accepted == 1 && (p.ID != p.Last || p.ID != [32]byte(govern.Hash(p.InForce.Statement))):
		return fmt.Errorf("policy %s: its id is not that of its first statement", p.Name)
	}
	for i := range p.Past {
		if i > 0 && p.Past[i-1].Number >= p.Past[i].Number || p.Past[i].Number > p.Accepted {
			return fmt.Errorf("policy %s: its past is not in order", p.Name)
		}
	}
	return nil
}

func (t *Team) check() error {
	if err := t.Team.Check(); err != nil {
		return err
	}
	if t.Created > api.MaxPolicies {
		return fmt.Errorf("team %s has created %d policies", t.Team.Name, t.Created)
	}
	return nil
}

// Policy returns a policy that people change. It is read only.
func (m *Machine) Policy(id [32]byte) (*Policy, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.d.governed.get(id)
}

// PolicyNamed returns the id of the policy with a name.
func (m *Machine) PolicyNamed(name string) (id [32]byte, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.d.governed.named(name)
}

// PoliciesOf returns policies of a team in the order of their names, from the one
// after a name on, at most so many. They are read only.
func (m *Machine) PoliciesOf(team, after string, limit int) (list []*Policy) {
	m.mu.RLock()
	policies := m.d.governed
	m.mu.RUnlock()
	begin := team + "/"
	for name, id := range policies.names.from([]byte(max(begin, after+"\x00"))) {
		if len(list) >= limit || !bytes.HasPrefix(name, []byte(begin)) {
			break
		}
		if p, ok := policies.get(id.([32]byte)); ok {
			list = append(list, p)
		}
	}
	return list
}

// Teams returns who may create policies, by name. It is read only.
func (m *Machine) Teams() []Team {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.d.governed.teams
}

func has(list [][]byte, b []byte) bool {
	return slices.ContainsFunc(list, func(a []byte) bool { return bytes.Equal(a, b) })
}
