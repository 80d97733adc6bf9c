package state

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// operatorKeys are the keys of three operators. The test manifests require one or two signatures.
var operatorKeys = func() (keys []ed25519.PrivateKey) {
	for i := range 3 {
		keys = append(keys, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1, byte(i)}, 16)))
	}
	return keys
}()

// adminStatement encodes the next statement for a machine.
func adminStatement(t testing.TB, m *Machine, body api.AdminBody) []byte {
	t.Helper()
	v := m.View()
	raw, err := api.NewAdmin(v.ClusterID, v.Epoch, v.Sequence+1, body)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// operatorSigned is an entry with the signatures that the manifest of the tests needs.
func operatorSigned(raw []byte) *Operate {
	return &Operate{Statement: raw, Approvals: api.Approve(raw, operatorKeys[0])}
}

// mustOperate applies a statement of the operators.
func mustOperate(t testing.TB, m *Machine, body api.AdminBody) {
	t.Helper()
	if err, bad := m.Apply(m.View().Applied+1, mustEncode(t, operatorSigned(adminStatement(t, m, body)))).(error); bad {
		t.Fatalf("apply the statement %s: %v, want it accepted", body.AdminKind(), err)
	}
}

// expectRejected checks that an entry is rejected with want, and changes nothing but the applied index.
func expectRejected(t testing.TB, name string, m *Machine, e Entry, want error) {
	t.Helper()
	before := m.View()
	err, _ := m.Apply(before.Applied+1, mustEncode(t, e)).(error)
	if _, ok := errors.AsType[*Rejected](err); !ok || !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", name, err, want)
	}
	after := m.View()
	before.Applied++
	if !reflect.DeepEqual(before, after) {
		t.Errorf("%s: a rejected entry changed the state:\n%+v\n%+v", name, before, after)
	}
}

// requireTwoOfThree changes a manifest so that statements need two of three operators.
func requireTwoOfThree(m *api.Manifest) {
	m.Operators = api.Operators{Threshold: 2}
	for _, k := range operatorKeys {
		m.Operators.Keys = append(m.Operators.Keys, k.Public().(ed25519.PublicKey))
	}
	slices.SortFunc(m.Operators.Keys, bytes.Compare)
}

func TestStatementsTakeEffect(t *testing.T) {
	t.Parallel()
	second := admitEntry()
	second.Slot, second.ServerID, second.PlatformID = "b", [32]byte{2}, [32]byte{8}
	m := machineWith(t, genesisOf(t, requireTwoOfThree), collateralEntry(1), admitEntry(), second)
	do := func(body api.AdminBody) any {
		raw := adminStatement(t, m, body)
		return m.Apply(m.View().Applied+1, mustEncode(t, &Operate{Statement: raw, Approvals: api.Approve(raw, operatorKeys[2], operatorKeys[0])}))
	}
	if v := m.View(); v.NodePolicy != 1 || !slices.Equal(v.NodePolicyText, []string{"C:aa"}) || v.Sequence != 0 || v.Level != highestLevel {
		t.Fatalf("at first: %+v, want the manifest's node policy, sequence 0 and the highest level", v)
	}
	if got := do(&api.NodePolicyChange{Parent: 1, Constraints: []string{"C:bb", "C:cc"}}); got != (Operated{1, "node-policy"}) {
		t.Fatalf("node policy: %v, want %+v", got, Operated{1, "node-policy"})
	}
	if v := m.View(); v.NodePolicy != 2 || !slices.Equal(v.NodePolicyText, []string{"C:bb", "C:cc"}) || v.Sequence != 1 {
		t.Errorf("after the change of the node policy: %+v, want version 2 with the new constraints, at sequence 1", v)
	}
	expectRejected(t, "decided under the old policy", m, releaseEntry(1), ErrNodePolicy)
	if got := do(&api.Ticket{Slot: "b", ServerID: [32]byte{3}, PlatformID: [32]byte{7}}); got != (Operated{2, "ticket"}) {
		t.Fatalf("ticket: %v, want %+v", got, Operated{2, "ticket"})
	}
	if got := do(&api.RemoveSlot{Slot: "b"}); got != (Operated{3, "remove"}) {
		t.Fatalf("remove: %v, want %+v", got, Operated{3, "remove"})
	}
	if v := m.View(); len(v.Members) != 1 || v.Members[0].Slot != "a" || len(v.Tickets) != 0 || !slices.Equal(v.Removed, [][32]byte{{2}}) {
		t.Errorf("after the removal: %+v, want only slot a, no tickets, and b's boot recorded as removed", v)
	}
	if got := do(&api.Stop{}); got != (Operated{4, "stop"}) || !m.View().Ended {
		t.Fatalf("stop: %v, want statement 4 to end the epoch", got)
	}
	raw := adminStatement(t, m, &api.Ticket{Slot: "c", ServerID: [32]byte{3}, PlatformID: [32]byte{7}})
	for name, e := range map[string]Entry{
		"a release": releaseEntry(1), "an admission": admitEntry(), "collateral": collateralEntry(9), "a level": &RaiseLevel{Epoch: 1, Level: highestLevel},
		"a ticket": &Operate{Statement: raw, Approvals: api.Approve(raw, operatorKeys[0], operatorKeys[1])},
	} {
		expectRejected(t, name+" after the end", m, e, ErrEnded)
	}
	restored := New()
	if err := restored.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil || !reflect.DeepEqual(restored.View(), m.View()) {
		t.Errorf("restore: %v, view:\n%+v\nwant:\n%+v", err, restored.View(), m.View())
	}
}

// malleateSignature adds the group order to S. The result is a different signature that satisfies the same equation.
func malleateSignature(signature []byte) []byte {
	order, _ := hex.DecodeString("edd3f55c1a631258d69cf7a2def9de1400000000000000000000000000000010")
	out, carry := bytes.Clone(signature), 0
	for i := range 32 {
		sum := int(out[32+i]) + int(order[i]) + carry
		out[32+i], carry = byte(sum), sum>>8
	}
	return out
}

// Replayed, malformed, wrongly signed and inapplicable operator statements are rejected, and change nothing.
func TestStatementAttacks(t *testing.T) {
	t.Parallel()
	second := admitEntry()
	second.Slot, second.ServerID, second.PlatformID = "b", [32]byte{2}, [32]byte{8}
	m := machineWith(t, genesisOf(t, requireTwoOfThree), collateralEntry(1), admitEntry(), second)
	two := func(raw []byte) []api.Approval { return api.Approve(raw, operatorKeys[0], operatorKeys[1]) }
	used := adminStatement(t, m, &api.RemoveSlot{Slot: "b"})
	if err, bad := applyNext(t, m, &Operate{Statement: used, Approvals: two(used)}).(error); bad {
		t.Fatalf("remove slot b: %v, want it accepted", err)
	}
	id := m.View().ClusterID
	policy := &api.NodePolicyChange{Parent: 1, Constraints: []string{"C:bb"}}
	good := adminStatement(t, m, policy)
	admin := func(change func(*api.AdminStatement)) []byte {
		s, err := api.ParseAdmin(good)
		if err != nil {
			t.Fatal(err)
		}
		change(s)
		raw, err := api.MarshalCanonical(s)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	body := func(v any) []byte {
		raw, err := api.MarshalCanonical(v)
		if err != nil {
			t.Fatal(err)
		}
		return admin(func(s *api.AdminStatement) { s.Body = raw })
	}
	unauthorized := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{99}, 32))
	bad := two(good)
	bad[1].Signature = bytes.Clone(bad[1].Signature)
	bad[1].Signature[3] ^= 1
	other := two(good)
	other[0].Signature = malleateSignature(other[0].Signature)
	reversed := two(good)
	slices.Reverse(reversed)
	one := api.Approve(good, operatorKeys[0])
	long := append([]byte{good[0], 0x78, byte(len(api.AdminLabel))}, good[2:]...) // the label's length in two bytes
	ticket := func(change func(*api.Ticket)) []byte {
		b := &api.Ticket{Slot: "c", ServerID: [32]byte{5}, PlatformID: [32]byte{5}}
		change(b)
		return adminStatement(t, m, b)
	}
	cases := map[string]struct {
		raw  []byte
		by   []api.Approval // nil means valid signatures of two operators
		want error
	}{
		"replayed":                  {used, two(used), ErrSequence},
		"a sequence ahead":          {admin(func(s *api.AdminStatement) { s.Sequence++ }), nil, ErrSequence},
		"another epoch":             {admin(func(s *api.AdminStatement) { s.Epoch = 2 }), nil, ErrEpoch},
		"another cluster":           {admin(func(s *api.AdminStatement) { s.ClusterID = api.ID{9} }), nil, ErrStatement},
		"another label":             {admin(func(s *api.AdminStatement) { s.Label = api.RecoveryLabel }), nil, ErrStatement},
		"an unknown kind":           {admin(func(s *api.AdminStatement) { s.Kind = "reboot" }), nil, api.ErrAdmin},
		"a body of another kind":    {admin(func(s *api.AdminStatement) { s.Kind = api.AdminTicket }), nil, api.ErrAdmin},
		"a body with a tail":        {admin(func(s *api.AdminStatement) { s.Body = append(s.Body, 0) }), nil, api.ErrAdmin},
		"no body":                   {admin(func(s *api.AdminStatement) { s.Body = nil }), nil, api.ErrAdmin},
		"another spelling":          {long, nil, api.ErrNotCanonical},
		"a trailing byte":           {append(bytes.Clone(good), 0), nil, api.ErrMalformed},
		"cut":                       {good[:len(good)-1], nil, api.ErrMalformed},
		"signed by one":             {good, one, api.ErrApprovals},
		"by one, twice":             {good, append(slices.Clone(one), one...), api.ErrApprovals},
		"by one and an unknown key": {good, api.Approve(good, operatorKeys[0], unauthorized), api.ErrApprovals},
		"by two and an unknown key": {good, api.Approve(good, operatorKeys[0], operatorKeys[1], unauthorized), api.ErrApprovals},
		"by too many":               {good, api.Approve(good, append(slices.Clone(operatorKeys), unauthorized)...), api.ErrApprovals},
		"unsorted":                  {good, reversed, api.ErrApprovals},
		"for another statement":     {good, two(used), api.ErrSignature},
		"a changed signature":       {good, bad, api.ErrSignature},
		"a malleable signature":     {good, other, api.ErrSignature},
		"the identity key's":        {good, []api.Approval{{Key: identity, Signature: make([]byte, 64)}}, api.ErrApprovals},
		"policy of another time":    {body(&api.NodePolicyChange{Parent: 2, Constraints: []string{"C:bb"}}), nil, ErrNodePolicy},
		"policy, unsorted":          {body(&api.NodePolicyChange{Parent: 1, Constraints: []string{"C:bb", "C:aa"}}), nil, api.ErrNodePolicy},
		"policy, empty":             {body(&api.NodePolicyChange{Parent: 1}), nil, api.ErrNodePolicy},
		"policy, long":              {body(&api.NodePolicyChange{Parent: 1, Constraints: []string{strings.Repeat("x", api.MaxConstraint+1)}}), nil, api.ErrNodePolicy},
		"removal of no slot":        {adminStatement(t, m, &api.RemoveSlot{Slot: "c"}), nil, ErrSlot},
		"removal of the last":       {adminStatement(t, m, &api.RemoveSlot{Slot: "a"}), nil, ErrLastSlot},
		"ticket for a member":       {ticket(func(b *api.Ticket) { b.ServerID = [32]byte{1} }), nil, ErrServerID},
		"ticket for who left":       {ticket(func(b *api.Ticket) { b.ServerID = [32]byte{2} }), nil, ErrRemoved},
		"ticket for a second one":   {ticket(func(b *api.Ticket) { b.PlatformID = [32]byte{9} }), nil, ErrOneSlot},
	}
	if _, err := api.NewAdmin(id, 1, 2, &api.Ticket{Slot: "c"}); !errors.Is(err, api.ErrAdmin) {
		t.Errorf("a ticket for nobody: %v, want api.ErrAdmin", err)
	}
	for name, c := range cases {
		if c.by == nil {
			c.by = two(c.raw)
		}
		expectRejected(t, name, m, &Operate{Statement: c.raw, Approvals: c.by}, c.want)
	}
	// The rejected statements have not consumed the sequence number.
	if got := m.Apply(m.View().Applied+1, mustEncode(t, &Operate{Statement: good, Approvals: two(good)})); got != (Operated{2, "node-policy"}) {
		t.Fatalf("the good one: %v, want %+v", got, Operated{2, "node-policy"})
	}
	expectRejected(t, "the good one again", m, &Operate{Statement: good, Approvals: two(good)}, ErrSequence)
	for name, e := range map[string]*Operate{
		"no approvals": {Statement: good}, "no statement": {Approvals: one}, "long": {Statement: make([]byte, api.MaxAdmin+1), Approvals: one},
		"short key": {Statement: good, Approvals: []api.Approval{{Key: []byte{1}, Signature: make([]byte, 64)}}},
	} {
		if _, err := Encode(e); !errors.Is(err, ErrEntry) {
			t.Errorf("%s: %v, want ErrEntry", name, err)
		}
	}
}

// joinEntry returns the admission of a new slot. server and platform are the first bytes of the two ids.
func joinEntry(slot string, server, platform byte) *Admit {
	e := admitEntry()
	e.Slot, e.ServerID, e.PlatformID = slot, [32]byte{server}, [32]byte{platform}
	return e
}

// Operators whose keys were stolen are replaced. Tickets that the thief signed earlier then admit no node.
func TestTicketsEndWithTheirOperators(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisOf(t, func(m *api.Manifest) { m.OpenSlots = 0 }), collateralEntry(1), admitEntry())
	in := func(body api.AdminBody, key ed25519.PrivateKey) *Operate {
		raw := adminStatement(t, m, body)
		return &Operate{Statement: raw, Approvals: api.Approve(raw, key)}
	}
	mustApply(t, m, in(&api.Ticket{Slot: "b", ServerID: [32]byte{2}, PlatformID: [32]byte{2}}, operatorKeys[0]))
	mustApply(t, m, in(&api.OperatorsChange{Operators: api.Operators{Threshold: 1, Keys: [][]byte{operatorKeys[1].Public().(ed25519.PublicKey)}}}, operatorKeys[0]))
	expectRejected(t, "a ticket of before", m, joinEntry("b", 2, 2), ErrTicket)
	mustApply(t, m, in(&api.Ticket{Slot: "b", ServerID: [32]byte{2}, PlatformID: [32]byte{2}}, operatorKeys[1]))
	mustApply(t, m, joinEntry("b", 2, 2))
}

// Without open slots, a machine needs a ticket to take a slot. A ticket admits one boot on one platform to one slot, once.
func TestTickets(t *testing.T) {
	t.Parallel()
	closed := func(m *api.Manifest) { m.OpenSlots = 0 }
	m := machineWith(t, genesisOf(t, closed), collateralEntry(1), admitEntry()) // the bootstrap node needs no ticket
	accepted := func(name string, e *Admit) {
		t.Helper()
		if got, ok := m.Apply(m.View().Applied+1, mustEncode(t, e)).(Admitted); !ok || got.Member.ServerID != e.ServerID {
			t.Fatalf("%s: %v, want the boot admitted", name, got)
		}
	}
	expectRejected(t, "no ticket", m, joinEntry("b", 2, 2), ErrTicket)
	mustOperate(t, m, &api.Ticket{Slot: "b", ServerID: [32]byte{2}, PlatformID: [32]byte{2}})
	expectRejected(t, "another slot", m, joinEntry("c", 2, 2), ErrTicket)
	expectRejected(t, "another platform", m, joinEntry("b", 2, 3), ErrTicket)
	expectRejected(t, "another boot", m, joinEntry("b", 3, 2), ErrTicket)
	if len(m.View().Tickets) != 1 {
		t.Fatal("a refused admission used the ticket up")
	}
	accepted("with its ticket", joinEntry("b", 2, 2))
	if len(m.View().Tickets) != 0 {
		t.Fatal("the ticket was not used up")
	}
	rejoin := joinEntry("b", 4, 2)
	rejoin.Incarnation = 2
	accepted("its platform rejoins without one", rejoin)

	// Another machine takes the slot over, and then the old one has no right to it.
	moved := joinEntry("b", 5, 6)
	moved.Incarnation = 3
	expectRejected(t, "another machine without a ticket", m, moved, ErrTicket)
	mustOperate(t, m, &api.Ticket{Slot: "b", ServerID: [32]byte{5}, PlatformID: [32]byte{6}})
	accepted("another machine with one", moved)
	back := joinEntry("b", 7, 2)
	back.Incarnation = 4
	expectRejected(t, "the old machine comes back", m, back, ErrPlatform)

	// A removed machine can return only with a new boot and a new ticket.
	mustOperate(t, m, &api.RemoveSlot{Slot: "b"})
	expectRejected(t, "a removed boot", m, joinEntry("b", 5, 6), ErrRemoved)
	expectRejected(t, "a former boot of a removed slot", m, joinEntry("c", 2, 2), ErrRemoved)
	expectRejected(t, "the machine's next boot", m, joinEntry("b", 8, 6), ErrTicket)
	mustOperate(t, m, &api.Ticket{Slot: "c", ServerID: [32]byte{8}, PlatformID: [32]byte{6}})
	accepted("with a ticket", joinEntry("c", 8, 6))

	// A newer ticket for a boot replaces the older one. At the limit, the oldest tickets are evicted.
	mustOperate(t, m, &api.Ticket{Slot: "d", ServerID: [32]byte{9}, PlatformID: [32]byte{10}})
	mustOperate(t, m, &api.Ticket{Slot: "e", ServerID: [32]byte{9}, PlatformID: [32]byte{10}})
	expectRejected(t, "a replaced ticket", m, joinEntry("d", 9, 10), ErrTicket)
	for i := range MaxTickets {
		mustOperate(t, m, &api.Ticket{Slot: "f", ServerID: [32]byte{20, byte(i)}, PlatformID: [32]byte{21}})
	}
	if len(m.View().Tickets) != MaxTickets {
		t.Errorf("%d tickets are kept, want %v", len(m.View().Tickets), MaxTickets)
	}
	expectRejected(t, "the oldest ticket", m, joinEntry("e", 9, 10), ErrTicket)
	restored := New()
	if err := restored.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil || !bytes.Equal(snapshotBytes(t, restored), snapshotBytes(t, m)) {
		t.Errorf("restored: %v, want no error and an identical snapshot", err)
	}
}

// Open slots are given once, and not to machines that the operators removed.
func TestOpenSlots(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisOf(t, func(m *api.Manifest) { m.OpenSlots = 3 }), collateralEntry(1), admitEntry(), joinEntry("b", 2, 2))
	mustOperate(t, m, &api.RemoveSlot{Slot: "b"})
	expectRejected(t, "a removed machine in an open slot", m, joinEntry("c", 3, 2), ErrTicket)
	for i := range byte(2) {
		if err, bad := m.Apply(m.View().Applied+1, mustEncode(t, joinEntry(string('c'+rune(i)), 10+i, 10+i))).(error); bad {
			t.Fatalf("join in an open slot: %v, want it accepted", err)
		}
	}
	expectRejected(t, "one too many", m, joinEntry("e", 20, 20), ErrTicket)
	mustOperate(t, m, &api.RemoveSlot{Slot: "c"})
	expectRejected(t, "a removal opens no slot", m, joinEntry("e", 20, 20), ErrTicket)
}

func TestRemovedAreBounded(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisOf(t, func(m *api.Manifest) { m.OpenSlots = 0 }), collateralEntry(1), admitEntry())
	for i := range MaxRemoved + 5 {
		e := joinEntry("b", 2, 3)
		e.ServerID[1], e.ServerID[2], e.PlatformID[1], e.PlatformID[2] = byte(i), byte(i>>8), byte(i), byte(i>>8)
		mustOperate(t, m, &api.Ticket{Slot: "b", ServerID: e.ServerID, PlatformID: e.PlatformID})
		if err, bad := m.Apply(m.View().Applied+1, mustEncode(t, e)).(error); bad {
			t.Fatalf("join with a ticket: %v, want it accepted", err)
		}
		mustOperate(t, m, &api.RemoveSlot{Slot: "b"})
	}
	if n := len(m.View().Removed); n != MaxRemoved {
		t.Errorf("%d removed boots are kept, want %v", n, MaxRemoved)
	}
	if err := New().Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Error(err)
	}
}

// Entries and joiners must fit the cluster's feature level. The level rises only if every member supports it, and never falls.
func TestLevels(t *testing.T) {
	t.Parallel()
	low := genesisEntry(t)
	low.Level = 1
	old := joinEntry("b", 2, 2)
	old.Level = 1
	start := []Entry{low, collateralEntry(1), admitEntry(), old}

	m := machineWith(t, start...)
	raw := adminStatement(t, m, &api.Stop{})
	expectRejected(t, "a statement below its level", m, operatorSigned(raw), ErrLevel)
	expectRejected(t, "a level below its level", m, &RaiseLevel{Epoch: 1, Level: 2}, ErrLevel) // the kind came with level 2

	m = machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	expectRejected(t, "an old build joins", m, old, ErrLevel)
	expectRejected(t, "another epoch", m, &RaiseLevel{Epoch: 2, Level: 2}, ErrEpoch)
	expectRejected(t, "the present level", m, &RaiseLevel{Epoch: 1, Level: highestLevel}, ErrLevel)
	if _, err := Encode(&RaiseLevel{Epoch: 1, Level: highestLevel + 1}); !errors.Is(err, ErrKind) {
		t.Errorf("this build proposes a level that it does not know: %v, want ErrKind", err)
	}

	// A newer build raises the level beyond this build's. This build halts only if the entry is accepted.
	raise, err := encodeAny(&RaiseLevel{Epoch: 1, Level: highestLevel + 1})
	if err != nil {
		t.Fatal(err)
	}
	if err, _ := m.Apply(m.View().Applied+1, raise).(error); !errors.Is(err, ErrLevel) || m.Halted() != nil {
		t.Fatalf("a member does not know the level: %v, want ErrLevel without a halt", err)
	}
	newer := admitEntry()
	newer.Level, newer.Incarnation, newer.ServerID = highestLevel+1, 2, [32]byte{7}
	if err, bad := applyNext(t, m, newer).(error); bad {
		t.Fatalf("admit a newer build: %v, want it accepted", err)
	}
	later := buildAt(highestLevel + 1)
	if err := later.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}
	before := snapshotBytes(t, m)
	if got := later.Apply(m.View().Applied+1, raise); got != (Raised{highestLevel + 1}) {
		t.Fatalf("the later build: %v, want %+v", got, Raised{highestLevel + 1})
	}
	if err, _ := m.Apply(m.View().Applied+1, raise).(error); !errors.Is(err, ErrHalted) || !errors.Is(err, ErrKind) {
		t.Fatalf("this build: %v, want ErrHalted and ErrKind", err)
	}
	m.halted = nil // a halted machine writes no snapshot
	if !bytes.Equal(before, snapshotBytes(t, m)) {
		t.Error("halting changed the state")
	}
	p := planRecovery(t, later) // at the lower level of this build
	back := buildAt(highestLevel + 1)
	if err, _ := p.applyAll(back, MaxPart).(error); !errors.Is(err, ErrRecovery) {
		t.Errorf("a recovery lowers the level: %v, want ErrRecovery", err)
	}
	if err := New().Restore(bytes.NewReader(snapshotBytes(t, later))); !errors.Is(err, ErrSnapshot) || !errors.Is(err, ErrKind) {
		t.Errorf("a snapshot of a later level: %v, want ErrSnapshot and ErrKind", err)
	}
}

// encodeAny is Encode without the bounds of this build.
func encodeAny(e Entry) ([]byte, error) {
	body, err := api.MarshalCanonical(e)
	if err != nil {
		return nil, err
	}
	return api.MarshalCanonical(envelope{Kind: e.kindNumber(), Body: body})
}

// A build of level 1 halts at entries of later levels, and leaves its state unchanged.
func TestOlderBuildHalts(t *testing.T) {
	t.Parallel()
	low := genesisEntry(t)
	low.Level = 1
	for name, e := range map[string]Entry{
		"raise":   &RaiseLevel{Epoch: 1, Level: 2},
		"operate": operatorSigned(adminStatement(t, machineWith(t, genesisEntry(t)), &api.Stop{})),
		"recover": planRecovery(t, machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())).recoverEntry(),
		"part":    &RecoverPart{Data: []byte{1}},
	} {
		m := buildAt(1)
		if err, bad := m.Apply(1, mustEncode(t, low)).(error); bad {
			t.Fatalf("apply a genesis of level 1: %v, want it accepted", err)
		}
		before := m.View()
		if err, _ := m.Apply(2, mustEncode(t, e)).(error); !errors.Is(err, ErrHalted) || !errors.Is(err, ErrKind) || m.Halted() == nil {
			t.Errorf("%s: %v, want a halt with ErrKind", name, err)
		}
		if !reflect.DeepEqual(before, m.View()) {
			t.Errorf("%s: state changed", name)
		}
	}
	m := buildAt(1)
	if err, _ := m.Apply(1, mustEncode(t, genesisEntry(t))).(error); !errors.Is(err, ErrHalted) {
		t.Errorf("genesis of a later level: %v, want ErrHalted", err)
	}
}
