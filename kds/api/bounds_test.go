package api

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// makeConstraints returns n distinct constraints of size bytes each.
func makeConstraints(n, size int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("%0*d", size, i)
	}
	return out
}

// operatorKeys are n public keys, sorted.
func operatorKeys(n int) [][]byte {
	out := make([][]byte, n)
	for i := range out {
		out[i] = append([]byte{byte(i)}, make([]byte, 31)...)
	}
	return out
}

// Each value is accepted at its limit, and rejected just beyond it.
func TestBounds(t *testing.T) {
	t.Parallel()
	x := func(n int) string { return strings.Repeat("x", n) }
	key := func(c, n, p int) func() error {
		return func() error {
			return (&KeyRequest{Constraint: x(c), Name: x(n), Purpose: x(p)}).Check()
		}
	}
	quote := func(q, n, b, c int) func() error {
		return func() error {
			return (&AttestRequest{Quote: make([]byte, q), Nonce: make(Nonce, n), Collateral: make([]byte, b), Constraint: x(c)}).Check()
		}
	}
	admin := func(s, a int) func() error {
		return func() error {
			return (&AdminRequest{Statement: make([]byte, s), Approvals: make([]Approval, a)}).Check()
		}
	}
	manifest := func(change func(*Manifest)) func() error {
		return func() error {
			m := testManifest()
			change(m)
			return m.Check()
		}
	}
	policy := func(n, size int) func() error {
		return func() error { return CheckNodePolicy(makeConstraints(n, size)) }
	}
	valid := func(f func(string) bool, s string) func() error {
		return func() error {
			if !f(s) {
				return ErrMalformed
			}
			return nil
		}
	}
	for name, tt := range map[string]struct {
		fits, exceeds func() error
		want          error
	}{
		"constraint":           {key(MaxConstraint, 1, 1), key(MaxConstraint+1, 1, 1), ErrTooLarge},
		"name":                 {key(1, MaxName, 1), key(1, MaxName+1, 1), ErrTooLarge},
		"purpose":              {key(1, 1, MaxPurpose), key(1, 1, MaxPurpose+1), ErrTooLarge},
		"quote":                {quote(MaxQuote, 8, 0, 0), quote(MaxQuote+1, 8, 0, 0), ErrTooLarge},
		"nonce":                {quote(1, MaxNonce, 0, 0), quote(1, MaxNonce+1, 0, 0), ErrMalformed},
		"short nonce":          {quote(1, MinNonce, 0, 0), quote(1, MinNonce-1, 0, 0), ErrMalformed},
		"collateral":           {quote(1, 8, MaxCollateral, 0), quote(1, 8, MaxCollateral+1, 0), ErrTooLarge},
		"attested constraint":  {quote(1, 8, 0, MaxConstraint), quote(1, 8, 0, MaxConstraint+1), ErrTooLarge},
		"statement":            {admin(MaxAdmin, 1), admin(MaxAdmin+1, 1), ErrTooLarge},
		"no statement":         {admin(1, 0), admin(0, 0), ErrMalformed},
		"approvals":            {admin(1, MaxOperators), admin(1, MaxOperators+1), ErrTooLarge},
		"constraints":          {policy(MaxNodePolicy, 9), policy(MaxNodePolicy+1, 9), ErrNodePolicy},
		"bytes of constraints": {policy(2, MaxConstraint), policy(2, MaxConstraint+1), ErrNodePolicy},
		"cluster name":         {manifest(func(m *Manifest) { m.Name = x(64) }), manifest(func(m *Manifest) { m.Name = x(65) }), ErrManifest},
		"open slots":           {manifest(func(m *Manifest) { m.OpenSlots = MaxOpenSlots }), manifest(func(m *Manifest) { m.OpenSlots = MaxOpenSlots + 1 }), ErrManifest},
		"operators": {
			manifest(func(m *Manifest) { m.Operators = Operators{Threshold: MaxOperators, Keys: operatorKeys(MaxOperators)} }),
			manifest(func(m *Manifest) { m.Operators = Operators{Threshold: 1, Keys: operatorKeys(MaxOperators + 1)} }), ErrManifest,
		},
		"slot":            {valid(ValidSlot, x(MaxSlot)), valid(ValidSlot, x(MaxSlot+1)), ErrMalformed},
		"slot's alphabet": {valid(ValidSlot, "az-09"), valid(ValidSlot, "a/b"), ErrMalformed},
		"address":         {valid(ValidAddress, x(MaxAddress)), valid(ValidAddress, x(MaxAddress+1)), ErrMalformed},
		"visible":         {valid(ValidName, "!~"), valid(ValidName, "\x7f"), ErrMalformed},
	} {
		if err := tt.fits(); err != nil {
			t.Errorf("%s: got %v, want success", name, err)
		}
		if err := tt.exceeds(); !errors.Is(err, tt.want) {
			t.Errorf("%s, too much: %v, want %v", name, err, tt.want)
		}
	}
	for _, c := range "/:`{A_. " {
		if ValidSlot(string(c)) {
			t.Errorf("%q is accepted as a slot name", c)
		}
	}
}

// padToLimit returns an encoding of exactly limit bytes, and checks that one more byte is rejected. encode adds n bytes of padding.
func padToLimit(t *testing.T, limit int, encode func(n int) ([]byte, error)) []byte {
	t.Helper()
	short, err := encode(0)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := encode(limit - len(short))
	if err != nil || len(raw) != limit {
		t.Fatalf("%d bytes where %d fit: %v", len(raw), limit, err)
	}
	if _, err := encode(limit - len(short) + 1); !errors.Is(err, ErrTooLarge) {
		t.Errorf("a byte more than %d: got %v, want ErrTooLarge", limit, err)
	}
	return raw
}

// An encoding of exactly the maximum size can be written and parsed.
func TestLargestEncodings(t *testing.T) {
	t.Parallel()
	long := func(n int) []string {
		list := makeConstraints(16, 3000)
		for i := range list {
			more := min(n, MaxConstraint-3000)
			list[i], n = list[i]+strings.Repeat("x", more), n-more
		}
		return append(list, "x"+strings.Repeat("x", 300+n))
	}
	raw := padToLimit(t, MaxManifest, func(n int) ([]byte, error) {
		m := testManifest()
		m.NodePolicy = long(n)
		return m.Marshal()
	})
	if _, err := ParseManifest(raw); err != nil {
		t.Error(err)
	}
	admin := padToLimit(t, MaxAdmin, func(n int) ([]byte, error) {
		return NewAdmin(ID{1}, 1, 1, &NodePolicyChange{Parent: 1, Constraints: long(n)})
	})
	if _, err := ParseAdmin(admin); err != nil {
		t.Error(err)
	}
	signed := padToLimit(t, MaxSignedAdmin, func(n int) ([]byte, error) {
		return (&SignedAdmin{Statement: make([]byte, MaxAdmin+n), Approvals: []Approval{}}).Marshal()
	})
	if _, err := ParseSignedAdmin(signed); err != nil {
		t.Error(err)
	}
	statement := padToLimit(t, MaxStatement, func(n int) ([]byte, error) {
		return (&NodeStatement{Manifest: make([]byte, MaxManifest), Policy: make([]byte, MaxManifest+n)}).Marshal()
	})
	if _, err := ParseNodeStatement(statement); err != nil {
		t.Error(err)
	}
	record := func(n int) []byte {
		raw, err := (&Record{Label: RecordLabel, Constraint: strings.Repeat("c", 300+n)}).Marshal()
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	fits := MaxRecord - len(record(0))
	if _, err := ParseRecord(record(fits)); err != nil {
		t.Error(err)
	}
	if _, err := ParseRecord(record(fits + 1)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("a large record: got %v, want ErrTooLarge", err)
	}
}

// A recovery statement with every field at its maximum fits into MaxRecovery.
func TestLargestRecovery(t *testing.T) {
	t.Parallel()
	s := testRecovery()
	s.Accept, s.Old = AcceptSentence(true, true), nil
	for i := range MaxOldServers {
		s.Old = append(s.Old, OldServer{Slot: strings.Repeat("a", MaxSlot), ServerID: ID{1, byte(i)}, Fate: FateDestroyed})
	}
	for _, field := range []*uint64{&s.Epoch, &s.Generation, &s.Source.Epoch, &s.Source.Applied, &s.Source.Term, &s.Source.LogSize, &s.Source.NodePolicy} {
		*field = 1<<64 - 1
	}
	s.Epoch, s.Source.Epoch = MaxEpoch, MaxEpoch-1
	raw, err := s.Marshal()
	if err != nil || len(raw) > MaxRecovery {
		t.Fatalf("encode the largest statement: got %d bytes, %v; want at most MaxRecovery", len(raw), err)
	}
	if _, err := ParseRecovery(raw); err != nil {
		t.Error(err)
	}
	s.Old = append(s.Old, OldServer{Slot: "a", ServerID: ID{2}, Fate: FateStopped})
	if _, err := s.Marshal(); !errors.Is(err, ErrRecovery) {
		t.Errorf("a server too many: got %v, want ErrRecovery", err)
	}
}

// Node policies are ordered by epoch, then by version, and then by sequence number.
func TestNewerNodePolicy(t *testing.T) {
	t.Parallel()
	order := []NodePolicy{{0, 1, 0, nil}, {1, 2, 1, nil}, {1, 2, 3, nil}, {1, 3, 2, nil}, {2, 2, 1, nil}}
	for i, p := range order {
		for j, q := range order {
			if p.Newer(q) != (i > j) {
				t.Errorf("%+v.Newer(%+v) = %t, want %t", p, q, i <= j, i > j)
			}
		}
	}
}

func TestLatestNodePolicyOfAStatement(t *testing.T) {
	t.Parallel()
	st, id := newNodeStatement(t)
	m := testManifest()
	for epoch, good := range map[uint64]bool{1: true, 3: true, 4: false} { // the membership is of epoch 3
		change, err := NewAdmin(id, epoch, 1, &NodePolicyChange{Parent: 1, Constraints: []string{"C:cc"}})
		if err != nil {
			t.Fatal(err)
		}
		signed := SignedAdmin{Statement: change, Approvals: Approve(change, newSigner(9).PrivateKey)}
		if st.Policy, err = signed.Marshal(); err != nil {
			t.Fatal(err)
		}
		if p, err := st.NodePolicy(m); (err == nil) != good || good != (p.Version == 2) {
			t.Errorf("epoch %d: got %+v, %v; want version 2 accepted: %t", epoch, p, err, good)
		}
	}
	stop, err := NewAdmin(id, 1, 1, &Stop{})
	if err != nil {
		t.Fatal(err)
	}
	for name, signed := range map[string]SignedAdmin{
		"another kind":         {Statement: stop, Approvals: Approve(stop, newSigner(9).PrivateKey)},
		"not signed":           {Statement: stop},
		"no statement":         {},
		"of an unknown signer": {Statement: stop, Approvals: Approve(stop, newSigner(8).PrivateKey)},
	} {
		raw, err := signed.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		if p, err := ParseNodePolicy(m, id, raw); err == nil || p.Version != 0 {
			t.Errorf("%s: got %+v, want an error and no policy", name, p)
		}
	}
	if !slices.Equal(m.FirstNodePolicy().Constraints, m.NodePolicy) {
		t.Error("FirstNodePolicy differs from the manifest's node policy")
	}
}
