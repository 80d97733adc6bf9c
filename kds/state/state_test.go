package state

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

var identity = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, 32)).Public().(ed25519.PublicKey)

func manifest(t testing.TB) []byte { return manifestOf(t, func(*api.Manifest) {}) }

func manifestOf(t testing.TB, change func(*api.Manifest)) []byte {
	t.Helper()
	m := api.Manifest{
		Version: 1, Name: "test", Root: api.RootOfTrust{ID: [32]byte{1}, Simulated: true}, NodePolicy: []string{"C:aa"},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{operatorKeys[0].Public().(ed25519.PublicKey)}}, Nonce: [32]byte{1}, OpenSlots: api.MaxOpenSlots,
	}
	change(&m)
	raw, err := m.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func genesis(t testing.TB) *Genesis { return genesisOf(t, func(*api.Manifest) {}) }

func genesisOf(t testing.TB, change func(*api.Manifest)) *Genesis {
	return &Genesis{Level: highestLevel, Manifest: manifestOf(t, change), IdentityKey: identity, Epoch: 1, Generation: 1}
}

var key = CollateralKey{TEE: "sgx", FMSPC: [6]byte{1}, CA: "platform"}

// admit returns the admission of the first boot of slot a.
func admit() *Admit {
	return &Admit{Epoch: 1, NodePolicy: 1, CollateralKey: key, CollateralVersion: 1, Slot: "a", Incarnation: 1, ServerID: [32]byte{1}, PlatformID: [32]byte{9}, RaftAddr: "h:1", APIAddr: "h:2",
		Level: highestLevel, TEE: "sgx", Measurement: make([]byte, 32), TCBStatus: "UpToDate"}
}

// put returns a collateral set. A higher step gives a newer set.
func put(step uint64) *PutCollateral {
	return &PutCollateral{Epoch: 1, Key: key, Bundle: fmt.Appendf(nil, "bundle %d", step), Meta: CollateralMeta{
		TCBEvaluation: step, QEEvaluation: 1, TCBInfoIssue: 1000 + int64(step), QEIdentityIssue: 1000, PCKCRLIssue: 1000, RootCRLIssue: 1000,
		RootCRLNumber: []byte{1}, PCKCRLNumber: []byte{1}, LatestIssue: 1000 + int64(step), CollateralSHA256: [32]byte{byte(step), 1}}}
}

// release returns a key release that was decided with the given collateral version.
func release(version uint64) *Release {
	return &Release{Epoch: 1, Generation: 1, NodePolicy: 1, CollateralKey: key, CollateralVersion: version, Leaf: [32]byte{byte(version), 7}}
}

func encode(t testing.TB, e Entry) []byte {
	t.Helper()
	raw, err := Encode(e)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// run applies entries in order and fails on a rejection. Genesis is followed by
// the commitment to its root, where its level has one.
func run(t testing.TB, entries ...Entry) *Machine {
	t.Helper()
	m := New()
	for i, e := range entries {
		if err, bad := next(t, m, e).(error); bad {
			t.Fatalf("entry %d: %v, want it accepted", i, err)
		}
		if g, ok := e.(*Genesis); ok && g.Level >= LevelRoots {
			if err, bad := next(t, m, commit(1, 1)).(error); bad {
				t.Fatalf("commit the first root: %v", err)
			}
		}
	}
	return m
}

// buildAt returns the state machine of an older build, which knows no feature level above the given one.
func buildAt(level uint64) *Machine { return &Machine{knownLevel: level} }

// next applies an entry at the next index.
func next(t testing.TB, m *Machine, e Entry) any {
	t.Helper()
	return m.Apply(m.View().Applied+1, encode(t, e))
}

// commit is the commitment to the roots of some generations.
func commit(epoch uint64, generations ...byte) *CommitRoots {
	e := &CommitRoots{Epoch: epoch}
	for _, g := range generations {
		e.IDs = append(e.IDs, [32]byte{0xc0, g})
	}
	return e
}

func TestResults(t *testing.T) {
	t.Parallel()
	m := run(t, genesis(t))
	id, err := api.ClusterID(manifest(t), identity)
	if err != nil {
		t.Fatal(err)
	}
	initial := m.View()
	if initial.ClusterID != id {
		t.Errorf("cluster id after genesis = %s, want %s", initial.ClusterID, id)
	}
	if initial.Epoch != 1 {
		t.Errorf("epoch after genesis = %d, want 1", initial.Epoch)
	}
	if initial.NodePolicy != 1 {
		t.Errorf("node policy version after genesis = %d, want 1", initial.NodePolicy)
	}
	if initial.Log.Size != 1 {
		t.Errorf("log size after genesis = %d, want 1", initial.Log.Size)
	}
	if !initial.TimeFloor.IsZero() {
		t.Errorf("time floor after genesis = %v, want none", initial.TimeFloor)
	}
	if got := next(t, m, put(1)); got != (Put{1}) {
		t.Errorf("put: %v, want %+v", got, Put{1})
	}
	if got := next(t, m, admit()); got.(Admitted).Member.Slot != "a" {
		t.Errorf("admit: %v, want a member in slot a", got)
	}
	if got := next(t, m, put(1)); got != (Put{1}) {
		t.Errorf("the same set again: %v, want %+v", got, Put{1})
	}
	if got := next(t, m, put(2)); got != (Put{2}) {
		t.Errorf("a newer set: %v, want %+v", got, Put{2})
	}
	got, ok := next(t, m, release(2)).(Released)
	if !ok || got.Index != 1 || got.Size != 2 {
		t.Errorf("release: %+v, want index 1 in a log of 2 leaves", got)
	}
	if v := m.View(); v.Log != (Head{2, got.Root}) || v.Applied != 7 || !v.TimeFloor.Equal(time.Unix(1002, 0)) || len(v.Members) != 1 {
		t.Errorf("at the end: %+v, want 2 leaves, 7 applied entries, time floor 1002 and one member", v)
	}
	if c, ok := m.Collateral(key); !ok || c.Version != 2 || string(c.Bundle) != "bundle 2" {
		t.Errorf("collateral: %+v, want version 2 with the second bundle", c)
	}
}

func TestRejections(t *testing.T) {
	t.Parallel()
	full := []Entry{genesis(t), put(5), admit()}
	with := func(e *Admit, f func(*Admit)) Entry { f(e); return e }
	withRelease := func(f func(*Release)) Entry { e := release(1); f(e); return e }
	withPut := func(f func(*PutCollateral)) Entry { e := put(6); f(e); return e }
	second := func(f func(*Admit)) Entry {
		e := admit()
		e.Incarnation, e.ServerID = 2, [32]byte{2}
		f(e)
		return e
	}
	cases := map[string]struct {
		before []Entry
		e      Entry
		want   error
	}{
		"admit before genesis":    {nil, admit(), ErrNoCluster},
		"release before genesis":  {nil, release(1), ErrNoCluster},
		"second genesis":          {full, genesis(t), ErrFounded},
		"admit of another epoch":  {full, second(func(e *Admit) { e.Epoch = 2 }), ErrEpoch},
		"admit, node policy":      {full, second(func(e *Admit) { e.NodePolicy = 2 }), ErrNodePolicy},
		"admit, other platform":   {full, second(func(e *Admit) { e.PlatformID = [32]byte{8} }), ErrPlatform},
		"admit, same incarnation": {full, second(func(e *Admit) { e.Incarnation = 1 }), ErrIncarnation},
		"admit, skipped":          {full, second(func(e *Admit) { e.Incarnation = 3 }), ErrIncarnation},
		"admit, the holder again": {full, second(func(e *Admit) { e.ServerID = [32]byte{1} }), ErrIncarnation},
		"admit, another's id":     {full, with(admit(), func(e *Admit) { e.Slot, e.PlatformID = "b", [32]byte{8} }), ErrServerID},
		"admit, a second slot":    {full, second(func(e *Admit) { e.Slot, e.Incarnation = "b", 1 }), ErrOneSlot},
		"admit, former holder":    {append(full[:3:3], second(func(*Admit) {})), with(admit(), func(e *Admit) { e.Incarnation = 3 }), ErrSuperseded},
		"admit, former elsewhere": {append(full[:3:3], second(func(*Admit) {})), with(admit(), func(e *Admit) { e.Slot, e.PlatformID = "b", [32]byte{8} }), ErrServerID},
		"admit, old collateral":   {append(full[:3:3], put(6)), second(func(*Admit) {}), ErrCollateral},
		"again, old collateral":   {append(full[:3:3], put(6)), admit(), ErrCollateral},
		"admit, no collateral":    {full, second(func(e *Admit) { e.CollateralKey.CA = "processor" }), ErrCollateral},
		"admit, version 0":        {full, second(func(e *Admit) { e.CollateralKey.CA, e.CollateralVersion = "processor", 0 }), ErrCollateral},
		"admit, future version":   {full, second(func(e *Admit) { e.CollateralVersion = 2 }), ErrCollateral},
		"new slot, incarnation":   {full, second(func(e *Admit) { e.Slot, e.PlatformID = "b", [32]byte{8} }), ErrIncarnation},
		"put, another epoch":      {full, withPut(func(e *PutCollateral) { e.Epoch = 2 }), ErrEpoch},
		"put, older":              {full, put(4), ErrNotNewer},
		"put, falling TCB number": {full, withPut(func(e *PutCollateral) { e.Meta.TCBEvaluation = 4 }), ErrNotNewer},
		"put, falling QE number":  {full, withPut(func(e *PutCollateral) { e.Meta.QEEvaluation = 0 }), ErrNotNewer},
		"put, falling TCB date":   {full, withPut(func(e *PutCollateral) { e.Meta.TCBInfoIssue = 1 }), ErrNotNewer},
		"put, falling QE date":    {full, withPut(func(e *PutCollateral) { e.Meta.QEIdentityIssue = 1 }), ErrNotNewer},
		"put, falling root CRL":   {full, withPut(func(e *PutCollateral) { e.Meta.RootCRLNumber = nil }), ErrNotNewer},
		"put, falling PCK CRL":    {full, withPut(func(e *PutCollateral) { e.Meta.PCKCRLNumber = nil }), ErrNotNewer},
		"put, equal but other":    {full, func() Entry { e := put(5); e.Meta.CollateralSHA256 = [32]byte{99}; return e }(), ErrNotNewer},
		"release, epoch":          {full, withRelease(func(e *Release) { e.Epoch = 2 }), ErrEpoch},
		"release, node policy":    {full, withRelease(func(e *Release) { e.NodePolicy = 0 }), ErrNodePolicy},
		"release, generation 0":   {full, withRelease(func(e *Release) { e.Generation = 0 }), ErrGeneration},
		"release, generation 2":   {full, withRelease(func(e *Release) { e.Generation = 2 }), ErrGeneration},
		"release, version 0":      {full, withRelease(func(e *Release) { e.CollateralVersion = 0 }), ErrCollateral},
		"release, old collateral": {append(full[:3:3], put(6)), release(1), ErrCollateral},
		"release, no collateral":  {full, withRelease(func(e *Release) { e.CollateralKey.TEE = "tdx" }), ErrCollateral},
		"release, no version":     {full, withRelease(func(e *Release) { e.CollateralKey.TEE = "tdx"; e.CollateralVersion = 0 }), ErrCollateral},
		"release, other CA":       {full, withRelease(func(e *Release) { e.CollateralKey.CA = "processor" }), ErrCollateral},
		"release, future version": {full, release(2), ErrCollateral},
	}
	for name, c := range cases {
		m := run(t, c.before...)
		before := m.View()
		err, ok := m.Apply(100, encode(t, c.e)).(error)
		if _, rejected := errors.AsType[*Rejected](err); !ok || !rejected || !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
		if m.Halted() != nil {
			t.Errorf("%s: a rejection halted the machine", name)
		}
		after := m.View()
		before.Applied = 100
		if !reflect.DeepEqual(before, after) {
			t.Errorf("%s: a rejected entry changed the state:\n%+v\n%+v", name, before, after)
		}
	}
}

// An entry from a newer build, or a damaged entry, halts the state machine permanently and leaves its state unchanged.
func TestHalt(t *testing.T) {
	t.Parallel()
	unknown, err := api.MarshalCanonical([]any{99, []byte{}})
	if err != nil {
		t.Fatal(err)
	}
	level, err := api.MarshalCanonical([]any{kindGenesis, []any{highestLevel + 1, manifest(t), []byte(identity), 1, 1, []byte{}}})
	if err != nil {
		t.Fatal(err)
	}
	good := encode(t, put(1))
	wrong := put(1)
	wrong.Meta.CollateralSHA256 = [32]byte{}
	body, err := api.MarshalCanonical(wrong)
	if err != nil {
		t.Fatal(err)
	}
	outOfBounds, err := api.MarshalCanonical(envelope{Kind: kindPutCollateral, Body: body})
	if err != nil {
		t.Fatal(err)
	}
	cases := map[string]struct {
		raw  []byte
		want error
	}{
		"unknown kind":  {unknown, ErrKind},
		"later level":   {level, ErrKind},
		"empty":         {nil, ErrEntry},
		"truncated":     {good[:len(good)-1], ErrEntry},
		"trailing":      {append(bytes.Clone(good), 0), ErrEntry},
		"oversized":     {make([]byte, MaxEntry+1), ErrEntry},
		"out of bounds": {outOfBounds, ErrEntry},
	}
	for name, c := range cases {
		m := run(t, genesis(t), put(1), admit())
		before := m.View()
		got, _ := m.Apply(before.Applied+1, c.raw).(error)
		if !errors.Is(got, ErrHalted) || !errors.Is(got, c.want) || !errors.Is(m.Halted(), ErrHalted) {
			t.Errorf("%s: %v, want a halt because of %v", name, got, c.want)
		}
		if again, _ := m.Apply(before.Applied+2, good).(error); !errors.Is(again, ErrHalted) {
			t.Errorf("%s: Apply after the halt: %v, want ErrHalted", name, again)
		}
		if !reflect.DeepEqual(before, m.View()) {
			t.Errorf("%s: state changed", name)
		}
		if _, err := m.Snapshot(); !errors.Is(err, ErrHalted) {
			t.Errorf("%s: snapshot of a halted machine: %v, want ErrHalted", name, err)
		}
		if err := m.Restore(bytes.NewReader(snap(t, run(t, genesis(t))))); !errors.Is(err, ErrHalted) {
			t.Errorf("%s: restored a halted machine: %v, want ErrHalted", name, err)
		}
	}
	m := run(t, genesis(t))
	if err, _ := m.Apply(m.Applied(), good).(error); !errors.Is(err, ErrHalted) {
		t.Errorf("an index applied twice: %v, want ErrHalted", err)
	}
}

// The frontier agrees with the reference implementation for every size, and
// its proofs verify.
func TestFrontierAgainstReference(t *testing.T) {
	t.Parallel()
	var hashes []tlog.Hash
	reader := tlog.HashReaderFunc(func(at []int64) ([]tlog.Hash, error) {
		out := make([]tlog.Hash, len(at))
		for i, n := range at {
			out[i] = hashes[n]
		}
		return out, nil
	})
	var f frontier
	const n = 70
	for i := range int64(n) {
		leaf := [32]byte{byte(i), 1}
		stored, err := tlog.StoredHashes(i, leaf[:], reader)
		if err != nil {
			t.Fatal(err)
		}
		hashes = append(hashes, stored...)
		var proof [][32]byte
		f, proof = f.appendAndProve(leaf)
		want, err := tlog.TreeHash(i+1, reader)
		if err != nil {
			t.Fatal(err)
		}
		if !f.peaksFitSize() || f.size != uint64(i+1) || f.root() != [32]byte(want) {
			t.Fatalf("size %d: root %x, want %x", i+1, f.root(), want)
		}
		record := make(tlog.RecordProof, len(proof))
		for j, h := range proof {
			record[j] = h
		}
		if err := tlog.CheckRecord(record, i+1, want, i, tlog.RecordHash(leaf[:])); err != nil {
			t.Fatalf("size %d: %v", i+1, err)
		}
	}
}

func TestStateIsBounded(t *testing.T) {
	t.Parallel()
	m := run(t, genesis(t))
	index := m.Applied()
	apply := func(e Entry) error {
		index++
		err, _ := m.Apply(index, encode(t, e)).(error)
		return err
	}
	for i := range MaxCollateralSets + 1 {
		e := put(1)
		e.Key.FMSPC[4], e.Key.FMSPC[5] = byte(i>>8), byte(i) // the first is the key of admit
		if err := apply(e); (err != nil) != (i == MaxCollateralSets) || (err != nil && !errors.Is(err, ErrFull)) {
			t.Fatalf("set %d: %v, want ErrFull for the first one above the limit, and no error before", i, err)
		}
	}
	for i := range maxSlots + 1 {
		e := admit()
		e.Slot, e.ServerID[1], e.PlatformID[1] = fmt.Sprintf("s%d", i), byte(i+1), byte(i+1)
		if i > api.MaxOpenSlots { // the bootstrap node and the open slots need no ticket
			operate(t, m, &api.Ticket{Slot: e.Slot, ServerID: e.ServerID, PlatformID: e.PlatformID})
			index++
		}
		if err := apply(e); (err != nil) != (i == maxSlots) || (err != nil && !errors.Is(err, ErrFull)) {
			t.Fatalf("slot %d: %v, want ErrFull for the first one above the limit, and no error before", i, err)
		}
	}
	if _, err := Encode(&PutCollateral{Epoch: 1, Key: key, Meta: put(1).Meta, Bundle: make([]byte, api.MaxCollateral+1)}); !errors.Is(err, ErrEntry) {
		t.Errorf("oversized bundle: %v, want ErrEntry", err)
	}
	restored := New()
	if err := restored.Restore(bytes.NewReader(snap(t, m))); err != nil {
		t.Errorf("a full state does not restore: %v", err)
	}
}

// atLevel applies entries, and records each result and snapshot as bytes. Two builds whose records differ would fork the
// cluster.
type atLevel struct {
	t   testing.TB
	m   *Machine
	out []byte
}

func (a *atLevel) apply(e Entry) {
	a.t.Helper()
	result := next(a.t, a.m, e)
	if m, ok := result.(Admitted); ok {
		result = m.Member.Slot
	}
	err, _ := result.(error)
	a.out = fmt.Appendf(a.out, "%T %t\n%s", result, err != nil, snap(a.t, a.m))
}

// At an earlier feature level, this build must behave exactly like the older builds that run beside it: every result and every
// snapshot byte is the same. The expected hash comes from a released build whose highest level is 6.
func TestEarlierLevelMatchesAReleasedBuild(t *testing.T) {
	t.Parallel()
	const level = LevelRegisters
	first, member := genesis(t), admit()
	first.Level, member.Level = level, level
	a := &atLevel{t: t, m: New()}
	for _, e := range []Entry{first, commit(1, 1), put(1), member, signed(statement(t, run(t, first), team(alice)))} {
		a.apply(e)
	}
	before := recovery(t, a.m)
	created := by(t, creation(t, document(3)), alice)
	a.apply(created)
	rejecting := func(of []byte, who governtest.Person) *Govern {
		return by(t, following(t, a.m, govern.Reject, func(s *govern.Statement) { s.Proposal = govern.Hash(of) }), who)
	}
	// At this level, a withdrawn approval can be submitted again.
	change, other := changing(t, a.m, document(4)), changing(t, a.m, document(5))
	a.apply(by(t, change, alice))
	a.apply(by(t, other, alice))
	a.apply(by(t, change, alice))
	a.apply(rejecting(change, alice))
	a.apply(by(t, change, alice))
	a.apply(rejecting(change, bob))
	a.apply(by(t, change, bob))
	a.apply(by(t, change, carol))
	a.apply(releaseOf(theirs(t, a.m), 1, 0))
	// Other policies use all the capacity. This policy drops its history, and then nothing more fits.
	others := MaxGoverned - a.m.data.policies.usedBytes
	a.m.data.policies.usedBytes += others
	a.apply(by(t, changing(t, a.m, document(6)), alice))
	a.apply(by(t, changing(t, a.m, document(7)), bob))
	a.apply(by(t, changing(t, a.m, document(6)), alice, bob, carol))
	a.apply(releaseOf(theirs(t, a.m), 2, 1))
	a.apply(by(t, creation(t, document(3, func(d *govern.Document) { d.Policy = "acme/two" })), alice))
	a.m.data.policies.usedBytes -= others
	// The operators change twice before the shares of the first change exist.
	who := api.Operators{Threshold: 1, Keys: [][]byte{operatorKeys[0].Public().(ed25519.PublicKey)}}
	a.apply(signed(statement(t, a.m, &api.OperatorsChange{Operators: who, Recipients: []string{"age1a"}})))
	a.apply(signed(statement(t, a.m, &api.OperatorsChange{Operators: who})))
	a.apply(&ShareOut{Epoch: 1, Sequence: 2, RecoveryKey: []byte("public"), Files: [][]byte{[]byte("share")}})
	// A recovery loses the policy. The operators confirm all rollback registers, and the policy is created again.
	before.level, before.statement.Accept = level, api.AcceptEntriesSentence
	a.m = New()
	for _, e := range append([]Entry{before.entry()}, before.parts(MaxPart)...) {
		a.apply(e)
	}
	founder := joining("z", 0xee, 0xee)
	founder.Epoch, founder.Level = 2, level
	a.apply(commit(2, 1, 2))
	a.apply(founder)
	a.apply(signed(statement(t, a.m, &api.RegistersConfirmation{})))
	a.apply(created)
	id, err := derive.Registers(derive.Simulated, derive.Policy(theirs(t, a.m).ID))
	if err != nil {
		t.Fatal(err)
	}
	ours := basis(a.m)
	ours.Policy, ours.Last = theirs(t, a.m).ID, theirs(t, a.m).Last
	a.apply(&StepRegisters{Bases: []Basis{ours}, Steps: []RegisterStep{step(StepSwap, id, "db", 1, 1)}})
	const want = "bf9b8c9ff0543cd80017756fa8c47c443d8e4ebcf6107e6cf8c99cf187185865"
	if got := fmt.Sprintf("%x", sha256.Sum256(a.out)); got != want {
		t.Errorf("%d bytes with hash %s, want %s", len(a.out), got, want)
	}
}
