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

func defaultManifest(t testing.TB) []byte { return manifestOf(t, func(*api.Manifest) {}) }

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

func genesisEntry(t testing.TB) *Genesis { return genesisOf(t, func(*api.Manifest) {}) }

func genesisOf(t testing.TB, change func(*api.Manifest)) *Genesis {
	return &Genesis{Level: highestLevel, Manifest: manifestOf(t, change), IdentityKey: identity, Epoch: 1, Generation: 1}
}

var sgxCollateralKey = CollateralKey{TEE: "sgx", FMSPC: [6]byte{1}, CA: "platform"}

// admitEntry returns the admission of the first boot of slot a.
func admitEntry() *Admit {
	return &Admit{Epoch: 1, NodePolicy: 1, CollateralKey: sgxCollateralKey, CollateralVersion: 1, Slot: "a", Incarnation: 1, ServerID: [32]byte{1}, PlatformID: [32]byte{9}, RaftAddr: "h:1", APIAddr: "h:2",
		Level: highestLevel, TEE: "sgx", Measurement: make([]byte, 32), TCBStatus: "UpToDate"}
}

// collateralEntry returns a collateral set. A higher step gives a newer set.
func collateralEntry(step uint64) *PutCollateral {
	return &PutCollateral{Epoch: 1, Key: sgxCollateralKey, Bundle: fmt.Appendf(nil, "bundle %d", step), Meta: CollateralMeta{
		TCBEvaluation: step, QEEvaluation: 1, TCBInfoIssue: 1000 + int64(step), QEIdentityIssue: 1000, PCKCRLIssue: 1000, RootCRLIssue: 1000,
		RootCRLNumber: []byte{1}, PCKCRLNumber: []byte{1}, LatestIssue: 1000 + int64(step), CollateralSHA256: [32]byte{byte(step), 1}}}
}

// releaseEntry returns a key release that was decided with the given collateral version.
func releaseEntry(version uint64) *Release {
	return &Release{Epoch: 1, Generation: 1, NodePolicy: 1, CollateralKey: sgxCollateralKey, CollateralVersion: version, Leaf: [32]byte{byte(version), 7}}
}

func mustEncode(t testing.TB, e Entry) []byte {
	t.Helper()
	raw, err := Encode(e)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// machineWith applies entries in order and fails on a rejection. Genesis is followed by
// the commitment to its root, where its level has one.
func machineWith(t testing.TB, entries ...Entry) *Machine {
	t.Helper()
	m := New()
	for i, e := range entries {
		if err, bad := applyNext(t, m, e).(error); bad {
			t.Fatalf("entry %d: %v, want it accepted", i, err)
		}
		if g, ok := e.(*Genesis); ok && g.Level >= LevelRoots {
			if err, bad := applyNext(t, m, rootsEntry(1, 1)).(error); bad {
				t.Fatalf("commit the first root: %v", err)
			}
		}
	}
	return m
}

// buildAt returns the state machine of an older build, which knows no feature level above the given one.
func buildAt(level uint64) *Machine { return &Machine{knownLevel: level} }

// applyNext applies an entry at the next index.
func applyNext(t testing.TB, m *Machine, e Entry) any {
	t.Helper()
	return m.Apply(m.View().Applied+1, mustEncode(t, e))
}

// rootsEntry is the commitment to the roots of some generations.
func rootsEntry(epoch uint64, generations ...byte) *CommitRoots {
	e := &CommitRoots{Epoch: epoch}
	for _, g := range generations {
		e.IDs = append(e.IDs, [32]byte{0xc0, g})
	}
	return e
}

// Genesis, collateral, an admission and a key release each return the expected result, and appear in the view.
func TestResults(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t))
	id, err := api.ClusterID(defaultManifest(t), identity)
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
	if got := applyNext(t, m, collateralEntry(1)); got != (Put{1}) {
		t.Errorf("put: %v, want %+v", got, Put{1})
	}
	if got := applyNext(t, m, admitEntry()); got.(Admitted).Member.Slot != "a" {
		t.Errorf("admit: %v, want a member in slot a", got)
	}
	if got := applyNext(t, m, collateralEntry(1)); got != (Put{1}) {
		t.Errorf("the same set again: %v, want %+v", got, Put{1})
	}
	if got := applyNext(t, m, collateralEntry(2)); got != (Put{2}) {
		t.Errorf("a newer set: %v, want %+v", got, Put{2})
	}
	got, ok := applyNext(t, m, releaseEntry(2)).(Released)
	if !ok || got.Index != 1 || got.Size != 2 {
		t.Errorf("release: %+v, want index 1 in a log of 2 leaves", got)
	}
	if v := m.View(); v.Log != (Head{2, got.Root}) || v.Applied != 7 || !v.TimeFloor.Equal(time.Unix(1002, 0)) || len(v.Members) != 1 {
		t.Errorf("at the end: %+v, want 2 leaves, 7 applied entries, time floor 1002 and one member", v)
	}
	if c, ok := m.Collateral(sgxCollateralKey); !ok || c.Version != 2 || string(c.Bundle) != "bundle 2" {
		t.Errorf("collateral: %+v, want version 2 with the second bundle", c)
	}
}

// An entry that does not fit the state is rejected with a specific error. It changes only the applied index, and does not halt the machine.
func TestRejections(t *testing.T) {
	t.Parallel()
	full := []Entry{genesisEntry(t), collateralEntry(5), admitEntry()}
	with := func(e *Admit, f func(*Admit)) Entry { f(e); return e }
	withRelease := func(f func(*Release)) Entry { e := releaseEntry(1); f(e); return e }
	withPut := func(f func(*PutCollateral)) Entry { e := collateralEntry(6); f(e); return e }
	// second returns the admission of slot a's second boot, edited by f.
	second := func(f func(*Admit)) Entry {
		e := admitEntry()
		e.Incarnation, e.ServerID = 2, [32]byte{2}
		f(e)
		return e
	}
	cases := map[string]struct {
		before []Entry
		e      Entry
		want   error
	}{
		"admit before genesis":    {nil, admitEntry(), ErrNoCluster},
		"release before genesis":  {nil, releaseEntry(1), ErrNoCluster},
		"second genesis":          {full, genesisEntry(t), ErrFounded},
		"admit of another epoch":  {full, second(func(e *Admit) { e.Epoch = 2 }), ErrEpoch},
		"admit, node policy":      {full, second(func(e *Admit) { e.NodePolicy = 2 }), ErrNodePolicy},
		"admit, other platform":   {full, second(func(e *Admit) { e.PlatformID = [32]byte{8} }), ErrPlatform},
		"admit, same incarnation": {full, second(func(e *Admit) { e.Incarnation = 1 }), ErrIncarnation},
		"admit, skipped":          {full, second(func(e *Admit) { e.Incarnation = 3 }), ErrIncarnation},
		"admit, the holder again": {full, second(func(e *Admit) { e.ServerID = [32]byte{1} }), ErrIncarnation},
		"admit, another's id":     {full, with(admitEntry(), func(e *Admit) { e.Slot, e.PlatformID = "b", [32]byte{8} }), ErrServerID},
		"admit, a second slot":    {full, second(func(e *Admit) { e.Slot, e.Incarnation = "b", 1 }), ErrOneSlot},
		"admit, former holder":    {append(full[:3:3], second(func(*Admit) {})), with(admitEntry(), func(e *Admit) { e.Incarnation = 3 }), ErrSuperseded},
		"admit, former elsewhere": {append(full[:3:3], second(func(*Admit) {})), with(admitEntry(), func(e *Admit) { e.Slot, e.PlatformID = "b", [32]byte{8} }), ErrServerID},
		"admit, old collateral":   {append(full[:3:3], collateralEntry(6)), second(func(*Admit) {}), ErrCollateral},
		"again, old collateral":   {append(full[:3:3], collateralEntry(6)), admitEntry(), ErrCollateral},
		"admit, no collateral":    {full, second(func(e *Admit) { e.CollateralKey.CA = "processor" }), ErrCollateral},
		"admit, version 0":        {full, second(func(e *Admit) { e.CollateralKey.CA, e.CollateralVersion = "processor", 0 }), ErrCollateral},
		"admit, future version":   {full, second(func(e *Admit) { e.CollateralVersion = 2 }), ErrCollateral},
		"new slot, incarnation":   {full, second(func(e *Admit) { e.Slot, e.PlatformID = "b", [32]byte{8} }), ErrIncarnation},
		"put, another epoch":      {full, withPut(func(e *PutCollateral) { e.Epoch = 2 }), ErrEpoch},
		"put, older":              {full, collateralEntry(4), ErrNotNewer},
		"put, falling TCB number": {full, withPut(func(e *PutCollateral) { e.Meta.TCBEvaluation = 4 }), ErrNotNewer},
		"put, falling QE number":  {full, withPut(func(e *PutCollateral) { e.Meta.QEEvaluation = 0 }), ErrNotNewer},
		"put, falling TCB date":   {full, withPut(func(e *PutCollateral) { e.Meta.TCBInfoIssue = 1 }), ErrNotNewer},
		"put, falling QE date":    {full, withPut(func(e *PutCollateral) { e.Meta.QEIdentityIssue = 1 }), ErrNotNewer},
		"put, falling root CRL":   {full, withPut(func(e *PutCollateral) { e.Meta.RootCRLNumber = nil }), ErrNotNewer},
		"put, falling PCK CRL":    {full, withPut(func(e *PutCollateral) { e.Meta.PCKCRLNumber = nil }), ErrNotNewer},
		"put, equal but other":    {full, func() Entry { e := collateralEntry(5); e.Meta.CollateralSHA256 = [32]byte{99}; return e }(), ErrNotNewer},
		"release, epoch":          {full, withRelease(func(e *Release) { e.Epoch = 2 }), ErrEpoch},
		"release, node policy":    {full, withRelease(func(e *Release) { e.NodePolicy = 0 }), ErrNodePolicy},
		"release, generation 0":   {full, withRelease(func(e *Release) { e.Generation = 0 }), ErrGeneration},
		"release, generation 2":   {full, withRelease(func(e *Release) { e.Generation = 2 }), ErrGeneration},
		"release, version 0":      {full, withRelease(func(e *Release) { e.CollateralVersion = 0 }), ErrCollateral},
		"release, old collateral": {append(full[:3:3], collateralEntry(6)), releaseEntry(1), ErrCollateral},
		"release, no collateral":  {full, withRelease(func(e *Release) { e.CollateralKey.TEE = "tdx" }), ErrCollateral},
		"release, no version":     {full, withRelease(func(e *Release) { e.CollateralKey.TEE = "tdx"; e.CollateralVersion = 0 }), ErrCollateral},
		"release, other CA":       {full, withRelease(func(e *Release) { e.CollateralKey.CA = "processor" }), ErrCollateral},
		"release, future version": {full, releaseEntry(2), ErrCollateral},
	}
	for name, c := range cases {
		m := machineWith(t, c.before...)
		before := m.View()
		err, ok := m.Apply(100, mustEncode(t, c.e)).(error)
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
	level, err := api.MarshalCanonical([]any{kindGenesis, []any{highestLevel + 1, defaultManifest(t), []byte(identity), 1, 1, []byte{}}})
	if err != nil {
		t.Fatal(err)
	}
	good := mustEncode(t, collateralEntry(1))
	wrong := collateralEntry(1)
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
		m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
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
		if err := m.Restore(bytes.NewReader(snapshotBytes(t, machineWith(t, genesisEntry(t))))); !errors.Is(err, ErrHalted) {
			t.Errorf("%s: restored a halted machine: %v, want ErrHalted", name, err)
		}
	}
	m := machineWith(t, genesisEntry(t))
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
	m := machineWith(t, genesisEntry(t))
	index := m.Applied()
	apply := func(e Entry) error {
		index++
		err, _ := m.Apply(index, mustEncode(t, e)).(error)
		return err
	}
	for i := range MaxCollateralSets + 1 {
		e := collateralEntry(1)
		e.Key.FMSPC[4], e.Key.FMSPC[5] = byte(i>>8), byte(i) // the first is the key of admit
		if err := apply(e); (err != nil) != (i == MaxCollateralSets) || (err != nil && !errors.Is(err, ErrFull)) {
			t.Fatalf("set %d: %v, want ErrFull for the first one above the limit, and no error before", i, err)
		}
	}
	for i := range maxSlots + 1 {
		e := admitEntry()
		e.Slot, e.ServerID[1], e.PlatformID[1] = fmt.Sprintf("s%d", i), byte(i+1), byte(i+1)
		if i > api.MaxOpenSlots { // the bootstrap node and the open slots need no ticket
			mustOperate(t, m, &api.Ticket{Slot: e.Slot, ServerID: e.ServerID, PlatformID: e.PlatformID})
			index++
		}
		if err := apply(e); (err != nil) != (i == maxSlots) || (err != nil && !errors.Is(err, ErrFull)) {
			t.Fatalf("slot %d: %v, want ErrFull for the first one above the limit, and no error before", i, err)
		}
	}
	if _, err := Encode(&PutCollateral{Epoch: 1, Key: sgxCollateralKey, Meta: collateralEntry(1).Meta, Bundle: make([]byte, api.MaxCollateral+1)}); !errors.Is(err, ErrEntry) {
		t.Errorf("oversized bundle: %v, want ErrEntry", err)
	}
	restored := New()
	if err := restored.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Errorf("a full state does not restore: %v", err)
	}
}

// outcomeRecorder applies entries, and records each result and snapshot as bytes. Two builds whose records differ would fork the
// cluster.
type outcomeRecorder struct {
	t   testing.TB
	m   *Machine
	out []byte
}

func (a *outcomeRecorder) applyAndRecord(e Entry) {
	a.t.Helper()
	result := applyNext(a.t, a.m, e)
	if m, ok := result.(Admitted); ok {
		result = m.Member.Slot
	}
	err, _ := result.(error)
	a.out = fmt.Appendf(a.out, "%T %t\n%s", result, err != nil, snapshotBytes(a.t, a.m))
}

// At an earlier feature level, this build must behave exactly like the older builds that run beside it: every result and every
// snapshot byte is the same. The expected hash comes from a released build whose highest level is 6.
func TestEarlierLevelMatchesAReleasedBuild(t *testing.T) {
	t.Parallel()
	const level = LevelRegisters
	first, member := genesisEntry(t), admitEntry()
	first.Level, member.Level = level, level
	a := &outcomeRecorder{t: t, m: New()}
	for _, e := range []Entry{first, rootsEntry(1, 1), collateralEntry(1), member, operatorSigned(adminStatement(t, machineWith(t, first), acmeTeam(alice)))} {
		a.applyAndRecord(e)
	}
	before := planRecovery(t, a.m)
	created := approvedBy(t, createStatement(t, policyDocument(3)), alice)
	a.applyAndRecord(created)
	rejecting := func(of []byte, who governtest.Person) *Govern {
		return approvedBy(t, nextPolicyStatement(t, a.m, govern.Reject, func(s *govern.Statement) { s.Proposal = govern.Hash(of) }), who)
	}
	// At this level, a withdrawn approval can be submitted again.
	change, other := changeStatement(t, a.m, policyDocument(4)), changeStatement(t, a.m, policyDocument(5))
	a.applyAndRecord(approvedBy(t, change, alice))
	a.applyAndRecord(approvedBy(t, other, alice))
	a.applyAndRecord(approvedBy(t, change, alice))
	a.applyAndRecord(rejecting(change, alice))
	a.applyAndRecord(approvedBy(t, change, alice))
	a.applyAndRecord(rejecting(change, bob))
	a.applyAndRecord(approvedBy(t, change, bob))
	a.applyAndRecord(approvedBy(t, change, carol))
	a.applyAndRecord(releaseOf(ordersPolicy(t, a.m), 1, 0))
	// Other policies use all the capacity. This policy drops its history, and then nothing more fits.
	others := MaxGoverned - a.m.data.policies.usedBytes
	a.m.data.policies.usedBytes += others
	a.applyAndRecord(approvedBy(t, changeStatement(t, a.m, policyDocument(6)), alice))
	a.applyAndRecord(approvedBy(t, changeStatement(t, a.m, policyDocument(7)), bob))
	a.applyAndRecord(approvedBy(t, changeStatement(t, a.m, policyDocument(6)), alice, bob, carol))
	a.applyAndRecord(releaseOf(ordersPolicy(t, a.m), 2, 1))
	a.applyAndRecord(approvedBy(t, createStatement(t, policyDocument(3, func(d *govern.Document) { d.Policy = "acme/two" })), alice))
	a.m.data.policies.usedBytes -= others
	// The operators change twice before the shares of the first change exist.
	who := api.Operators{Threshold: 1, Keys: [][]byte{operatorKeys[0].Public().(ed25519.PublicKey)}}
	a.applyAndRecord(operatorSigned(adminStatement(t, a.m, &api.OperatorsChange{Operators: who, Recipients: []string{"age1a"}})))
	a.applyAndRecord(operatorSigned(adminStatement(t, a.m, &api.OperatorsChange{Operators: who})))
	a.applyAndRecord(&ShareOut{Epoch: 1, Sequence: 2, RecoveryKey: []byte("public"), Files: [][]byte{[]byte("share")}})
	// A recovery loses the policy. The operators confirm all rollback registers, and the policy is created again.
	before.level, before.statement.Accept = level, api.AcceptEntriesSentence
	a.m = New()
	for _, e := range append([]Entry{before.recoverEntry()}, before.partEntries(MaxPart)...) {
		a.applyAndRecord(e)
	}
	recoveringBoot := joinEntry("z", 0xee, 0xee)
	recoveringBoot.Epoch, recoveringBoot.Level = 2, level
	a.applyAndRecord(rootsEntry(2, 1, 2))
	a.applyAndRecord(recoveringBoot)
	a.applyAndRecord(operatorSigned(adminStatement(t, a.m, &api.RegistersConfirmation{})))
	a.applyAndRecord(created)
	id, err := derive.Registers(derive.Simulated, derive.Policy(ordersPolicy(t, a.m).ID))
	if err != nil {
		t.Fatal(err)
	}
	ours := currentBasis(a.m)
	ours.Policy, ours.Last = ordersPolicy(t, a.m).ID, ordersPolicy(t, a.m).Last
	a.applyAndRecord(&StepRegisters{Bases: []Basis{ours}, Steps: []RegisterStep{newStep(StepSwap, id, "db", 1, 1)}})
	const want = "bf9b8c9ff0543cd80017756fa8c47c443d8e4ebcf6107e6cf8c99cf187185865"
	if got := fmt.Sprintf("%x", sha256.Sum256(a.out)); got != want {
		t.Errorf("%d bytes with hash %s, want %s", len(a.out), got, want)
	}
}
