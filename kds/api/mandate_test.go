package api

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"slices"
	"testing"
)

// newUnanimousOperators returns operators whose keys are seeded with the given numbers, and who must all sign.
func newUnanimousOperators(numbers ...byte) (o Operators, keys []ed25519.PrivateKey) {
	for _, n := range numbers {
		keys = append(keys, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)))
		o.Keys = append(o.Keys, keys[len(keys)-1].Public().(ed25519.PublicKey))
	}
	slices.SortFunc(o.Keys, func(a, b []byte) int { return bytes.Compare(a, b) })
	o.Threshold = uint64(len(numbers))
	return o, keys
}

// As operators change, each node policy must be signed by those in office at the time. Former operators' signatures no longer
// count. Older releases are shown the last policy that the original operators signed.
func TestMandates(t *testing.T) {
	t.Parallel()
	first, firstKeys := newUnanimousOperators(1, 2)
	second, secondKeys := newUnanimousOperators(3)
	third, thirdKeys := newUnanimousOperators(4, 5)
	m := testManifest()
	m.Operators = first
	id := ID{1}
	sequence := uint64(0)
	say := func(body AdminBody, keys []ed25519.PrivateKey) *SignedAdmin {
		sequence++
		raw, err := NewAdmin(id, 1, sequence, body)
		if err != nil {
			t.Fatal(err)
		}
		return &SignedAdmin{Statement: raw, Approvals: Approve(raw, keys...)}
	}
	policy := func(parent uint64) AdminBody {
		return &NodePolicyChange{Parent: parent, Constraints: []string{string(rune('A' + parent))}}
	}
	var signed []byte
	follow := func(s *SignedAdmin) {
		t.Helper()
		var err error
		if signed, err = NextMandate(signed, s); err != nil {
			t.Fatal(err)
		}
	}
	check := func(version uint64, who Operators, statements int, old uint64) {
		t.Helper()
		got, err := ParseMandate(m, id, signed)
		if err != nil || got.Policy.Version != version || !got.Operators.Equal(&who) {
			t.Errorf("after statement %d: got %+v, %v; want version %d and operators %+v", sequence, got, err, version, who)
		}
		if list, err := parseMandates(signed); err != nil || len(list) != statements {
			t.Errorf("after statement %d: %d statements prove it, want %d, %v", sequence, len(list), statements, err)
		}
		before := OldMandate(signed)
		if len(before) > 0 && before[0] == cborArrayOfOne {
			t.Errorf("after statement %d: older releases are shown what they cannot read", sequence)
		}
		if p, err := ParseNodePolicy(m, id, before); err != nil || p.Version != old {
			t.Errorf("after statement %d: older releases see version %d, want %d, %v", sequence, p.Version, old, err)
		}
	}
	check(1, first, 0, 1)
	follow(say(policy(1), firstKeys))
	follow(say(policy(2), firstKeys))
	check(3, first, 1, 3)
	follow(say(&OperatorsChange{Operators: second}, firstKeys))
	check(3, second, 2, 3)
	follow(say(policy(3), secondKeys))
	follow(say(policy(4), secondKeys))
	check(5, second, 3, 3)
	follow(say(&OperatorsChange{Operators: third}, secondKeys))
	follow(say(policy(5), thirdKeys))
	check(6, third, 4, 3)

	for n, want := range map[uint64]*Operators{3: &second, 6: &third, 5: nil, 7: nil, 99: nil} {
		got, err := HandedOver(signed, n)
		if want != nil && (err != nil || !got.Equal(want)) {
			t.Errorf("operators of statement %d: got %+v, %v; want %+v", n, got, err, want)
		}
		if want == nil && err == nil {
			t.Errorf("operators of statement %d: got %+v, want an error", n, got)
		}
	}

	good := signed
	for name, s := range map[string]*SignedAdmin{
		"the first operators": say(policy(6), firstKeys), "one of two": say(policy(6), thirdKeys[:1]), "no signers": say(policy(6), nil),
	} {
		if raw, err := NextMandate(good, s); err != nil {
			t.Error(err)
		} else if _, err := ParseMandate(m, id, raw); !errors.Is(err, ErrApprovals) {
			t.Errorf("a policy of %s: %v", name, err)
		}
	}
	list, err := parseMandates(good)
	if err != nil {
		t.Fatal(err)
	}
	for name, forged := range map[string][]SignedAdmin{
		"without the change between them": {list[0], list[3]}, "in another order": {list[1], list[0], list[2], list[3]}, "twice": {list[0], list[0]},
	} {
		raw, err := MarshalCanonical(mandateChain{Statements: forged})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ParseMandate(m, id, raw); err == nil {
			t.Errorf("statements %s prove a mandate", name)
		}
	}

	signed = nil // the manifest's operators leave before they have signed any policy
	follow(say(&OperatorsChange{Operators: second}, firstKeys))
	check(1, second, 1, 1)
}

// OldMandate returns nothing for a mandate that is missing, empty or malformed.
func TestOldMandateIsEmptyWithoutStatements(t *testing.T) {
	t.Parallel()
	for _, signed := range [][]byte{nil, {cborArrayOfOne, 0x80}, {cborArrayOfOne}, {cborArrayOfOne, 0xff}} {
		if old := OldMandate(signed); len(old) != 0 {
			t.Errorf("%x becomes %x, want nothing", signed, old)
		}
	}
}
