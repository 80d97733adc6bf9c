package workloadkeys_test

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/handover"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

var first = api.Version{Generation: 1, Counter: 1}

// lookUpDB looks the name "db" up.
func (s *site) lookUpDB(k *workloadkeys.Keys) *workloadkeys.Name {
	return must[*workloadkeys.Name](s.t)(k.Name(s.t.Context(), "db"))
}

// offerKey does what 'claviger run-key handover db' does.
func (s *site) offerKey(purpose string, replace bool) error {
	old := s.lookUpDB(s.image)
	if _, _, err := old.Pin(s.t.Context(), first); err != nil {
		return err
	}
	return old.HandOver(s.t.Context(), purpose, s.lookUpDB(s.policy), replace)
}

// mustOffer offers the image's key to the policy, and expects the offer to wait for the approvers.
func (s *site) mustOffer(purpose string, replace bool) {
	s.t.Helper()
	if err := s.offerKey(purpose, replace); !errors.Is(err, workloadkeys.ErrWaiting) {
		s.t.Fatalf("an offer of %s: %v; want ErrWaiting", purpose, err)
	}
}

// handoverStatement returns the statement that accepts the offers.
func (s *site) handoverStatement() govern.Statement {
	h := new(govern.Handover)
	for _, holder := range s.listHolders() {
		if o := holder.Offer; o != nil {
			h.TEE, h.Code, h.Keys = holder.Build.TEE, o.Code, append(h.Keys, govern.OfferedKey{Name: holder.Name, Offer: o.ID, Replaces: o.Replaces})
		}
	}
	return govern.Statement{Kind: govern.SettleHandover, Handover: h}
}

// expectHandedKeys fails unless version 1.1 of the policy's name has the image's keys.
func (s *site) expectHandedKeys(purposes ...string) {
	s.t.Helper()
	for _, purpose := range purposes {
		had, err1 := s.lookUpDB(s.image).Key(s.t.Context(), purpose, first)
		has, err2 := s.lookUpDB(s.policy).Key(s.t.Context(), purpose, first)
		if err := errors.Join(err1, err2); err != nil || !has.Equal(had) {
			s.t.Fatalf("%s: another key, %v", purpose, err)
		}
	}
}

// Users run the command once for each purpose, each time with the option to replace. That must neither discard the other purposes, nor
// invalidate a statement that the approvers have already prepared.
func TestReplacingHandOverKeepsOtherPurposes(t *testing.T) {
	s := newSite(t)
	s.mustOffer("raw/32", true)
	s.mustOffer("age", true)
	read := s.handoverStatement()
	s.mustOffer("raw/32", true) // the approvers have read the offer already
	s.mustSucceed(s.submitNext(read), s.offerKey("age", true))
	s.expectHandedKeys("raw/32", "age")
}

// Each purpose of a name keeps its bytes through a handover, a rotation and a retirement.
func TestHandOver(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	stale := s.lookUpDB(s.policy)
	if _, _, err := stale.Pin(ctx, first); err != nil {
		t.Fatal(err)
	}
	if err := s.offerKey("raw/64", false); !errors.Is(err, workloadkeys.ErrTaken) {
		t.Fatalf("a name that the policy has: %v; want ErrTaken", err)
	}
	s.mustOffer("raw/64", true)
	if st := s.handoverStatement(); !st.Handover.Keys[0].Replaces {
		t.Error("the approvers are not told that the name has another key")
	}
	s.mustSucceed(s.submitNext(s.handoverStatement()), s.changeVersions(govern.RotateKeys, 2, false))
	s.mustOffer("age", false)
	if st := s.handoverStatement(); st.Handover.Keys[0].Replaces {
		t.Error("another purpose counts as another key")
	}
	s.mustSucceed(s.submitNext(s.handoverStatement()))
	if err := stale.Keep(ctx, first); err == nil {
		t.Error("a program that has not seen the handover has overwritten it")
	}
	s.mustSucceed(s.changeVersions(govern.RotateKeys, 3, false))
	if err := s.changeVersions(govern.RetireKeys, 2, false); err == nil {
		t.Fatal("the key that wraps the handover was retired")
	}
	s.mustSucceed(s.lookUpDB(s.policy).Rewrap(ctx), s.changeVersions(govern.RetireKeys, 2, false))
	s.expectHandedKeys("raw/64", "age")
	if h := s.listHolders(); len(h) != 1 || !h[0].HandedOver || !h[0].Signed || h[0].Build == nil {
		t.Errorf("the inventory: %+v; want one signed handover with its build", h)
	}
}

// A build offers a key while the policy allows it. Its own constraint cannot be revoked, so it gets that key for ever. A
// rotation must replace the key.
func TestHandoverOfOneBuildEndsWithARotation(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	known := must[secret.Key](t)(s.lookUpDB(s.image).Key(ctx, "raw/32", first))
	s.mustOffer("raw/32", false)
	_, _, pinned := s.lookUpDB(s.policy).Pin(ctx, first)
	_, released := s.lookUpDB(s.policy).Key(ctx, "raw/32", first)
	for _, err := range []error{pinned, released, s.lookUpDB(s.policy).Need(ctx, first)} {
		if !errors.Is(err, workloadkeys.ErrWaiting) || !strings.Contains(err.Error(), "claviger key handover") {
			t.Errorf("before the approvers have signed: %v; want ErrWaiting", err)
		}
	}

	s.mustSucceed(s.submitNext(s.handoverStatement()), s.changeVersions(govern.RotateKeys, 2, false))
	n := s.lookUpDB(s.policy) // as 'claviger run --key db=FILE,version=newest'
	s.mustSucceed(n.Rewrap(ctx), n.Need(ctx, n.Newest()), s.changeVersions(govern.RetireKeys, 1, false))
	if n = s.lookUpDB(s.policy); must[secret.Key](t)(n.Key(ctx, "raw/32", n.Newest())).Equal(known) {
		t.Error("after a rotation and a retirement, the newest version of the policy's key is still the key of the old build's own constraint")
	}
}

// A statement is refused if the offer has changed since it was prepared, or if it names another build. After a rejection, the policy uses
// its own key for the name.
func TestApproversSignExactlyOneOffer(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	read := s.handoverStatement()
	s.mustOffer("age", false)
	otherBuild := s.handoverStatement()
	otherBuild.Handover.Code = strings.Repeat("00", 32)
	for name, st := range map[string]govern.Statement{"an offer that has changed": read, "another build": otherBuild} {
		if err := s.submitNext(st); err == nil || !strings.Contains(err.Error(), "gone or has changed") {
			t.Errorf("statement for %s: %v, want a refusal because the offer is gone or has changed", name, err)
		}
	}
	rejection := s.handoverStatement()
	rejection.Handover.Reject = true
	s.mustSucceed(s.submitNext(rejection))
	n := s.lookUpDB(s.policy)
	if _, _, err := n.Pin(ctx, first); err != nil || n.HandedOver() {
		t.Errorf("after a rejection: %v", err)
	}
}

// Any build that the policy allows can encrypt under the wrapping key. If it puts its own key into a signed handover, readers
// refuse that key.
func TestBuildCannotSwapASignedHandover(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()))
	request := api.HoldRequest{Constraint: s.policy.Constraint(), Holder: api.Holder{Kind: api.HolderProgram, Name: "db"}}
	hold := must[api.HoldReply](t)(s.client.Hold(ctx, request)).Hold
	keys := must[*handover.Keys](t)(handover.Parse(hold.Wrapped))
	wrapping := must[secret.Key](t)(must[secret.Key](t)(s.policy.At(ctx, "db", "raw/32", 1)).Derive("claviger/handover-key/v1", 32))
	aead := must[cipher.AEAD](t)(cipher.NewGCMWithRandomNonce(must[cipher.Block](t)(aes.NewCipher(wrapping.Reveal()))))
	put := func() string {
		hold.Wrapped = must[[]byte](t)(keys.Marshal())
		request.Set, request.Hashes = &hold, "its own"
		return must[api.HoldReply](t)(s.client.Hold(ctx, request)).Outcome
	}

	keys.Purposes[0].Sealed = aead.Seal(nil, nil, make([]byte, 32), keys.From[:])
	if outcome := put(); outcome != api.HoldDone {
		t.Fatalf("the node cannot tell this from a new wrapping, and says %s", outcome)
	}
	if _, err := s.lookUpDB(s.policy).Key(ctx, "raw/32", first); err == nil || !strings.Contains(err.Error(), "a build has replaced them") {
		t.Errorf("the swapped key: %v", err)
	}
	keys.Purposes = append(slices.Clone(keys.Purposes), handover.Purpose{Name: "age"})
	if outcome := put(); outcome != api.HoldOffered {
		t.Errorf("one more purpose: %s", outcome)
	}
	rejection := s.handoverStatement()
	rejection.Handover.Reject = true
	s.mustSucceed(s.submitNext(rejection), s.offerKey("raw/32", false)) // the old image restores the genuine key
	s.expectHandedKeys("raw/32")
}

func TestMoveAwayFromAHandoverCanBeTakenBack(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()), s.changeVersions(govern.RotateKeys, 2, false))
	for _, move := range []func(api.Version) error{
		func(v api.Version) error { return s.lookUpDB(s.policy).Moved(ctx, v) },
		func(v api.Version) error {
			return s.submitNext(govern.Statement{Kind: govern.MoveHolders, Holders: "program:db", Counter: v.Counter})
		},
	} {
		for _, v := range []api.Version{second, first} {
			s.mustSucceed(move(v))
			if n := s.lookUpDB(s.policy); n.Version() != v || n.HandedOver() != (v == first) {
				t.Errorf("after a move to %+v, the name has %+v", v, n.Version())
			}
			s.expectHandedKeys("raw/32")
		}
	}
}

var second = api.Version{Generation: 1, Counter: 2}

// A program has moved to a newer version, but still requests the handed-over key by its number. That must block the retirement of version
// 1. The calls are those of guest.resolve for --key db=new,keep=1.2 --key db=old,version=1.1.
func TestHandedKeyThatIsAskedForByNumberHasAHolder(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()), s.changeVersions(govern.RotateKeys, 2, false))
	s.mustSucceed(s.lookUpDB(s.policy).Rewrap(ctx), s.lookUpDB(s.policy).Keep(ctx, second), s.changeVersions(govern.RotateKeys, 3, false))
	n := s.lookUpDB(s.policy)
	s.mustSucceed(n.Rewrap(ctx), n.Keep(ctx, api.Version{Generation: 1, Counter: 3}), s.lookUpDB(s.policy).Need(ctx, first))
	s.expectHandedKeys("raw/32")
	s.expectRetirementRefused(1, "named:db")
}

func TestHandedKeyIsRetiredWithTheOldestVersion(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()), s.changeVersions(govern.RotateKeys, 2, false), s.lookUpDB(s.policy).Rewrap(ctx)) // the start that moves the data
	s.mustSucceed(s.submitNext(govern.Statement{Kind: govern.MoveHolders, Holders: "program:db", Counter: 2}), s.changeVersions(govern.DisableKeys, 1, false))
	if _, err := s.lookUpDB(s.policy).Key(ctx, "raw/32", first); !errors.Is(err, workloadkeys.ErrDisabled) {
		t.Errorf("version 1.1 while it is disabled: %v; want ErrDisabled", err)
	}
	s.expectRetirementRefused(1, "asked:db@")
	s.mustSucceed(s.changeVersions(govern.RetireKeys, 1, true))
	if err := s.lookUpDB(s.policy).Keep(ctx, first); !errors.Is(err, workloadkeys.ErrRetired) {
		t.Errorf("a move back after the retirement: %v; want ErrRetired", err)
	}
}

// The attack: a build replaces a handed-over key with its own, in an offer that appears only to add a purpose. Even after the approvers
// have signed that offer, readers refuse the replaced key.
func TestOfferCannotHideThatItReplacesAKey(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()))
	request := api.HoldRequest{Constraint: s.policy.Constraint(), Holder: api.Holder{Kind: api.HolderProgram, Name: "db"}}
	now := must[api.HoldReply](t)(s.client.Hold(ctx, request))
	keys := must[*handover.Keys](t)(handover.Parse(now.Hold.Wrapped))
	wrapping := must[secret.Key](t)(must[secret.Key](t)(s.policy.At(ctx, "db", "raw/32", 1)).Derive("claviger/handover-key/v1", 32))
	aead := must[cipher.AEAD](t)(cipher.NewGCMWithRandomNonce(must[cipher.Block](t)(aes.NewCipher(wrapping.Reveal()))))
	own := []byte("a key that the offering build ha")
	sum := sha256.Sum256(framing.Fields("claviger/handover-hash/v1", []byte("raw/32"), own))
	keys.Purposes[0].Sealed = aead.Seal(nil, nil, own, keys.From[:])
	keys.Purposes = append(keys.Purposes, handover.Purpose{Name: "age"})
	now.Hold.Wrapped = must[[]byte](t)(keys.Marshal())
	request.Set, request.Hashes = &now.Hold, now.Handed.Hashes+hex.EncodeToString(sum[:])+" "
	must[api.HoldReply](t)(s.client.Hold(ctx, request))
	s.mustSucceed(s.submitNext(s.handoverStatement()))

	// The offer only appended a hash, so the approvers saw an addition. The replaced key must be refused.
	_, err := s.lookUpDB(s.policy).Key(ctx, "raw/32", first)
	if err == nil || !strings.Contains(err.Error(), "a build has replaced them") {
		t.Errorf("get the replaced key: %v, want a refusal that names the replacement", err)
	}
}

// If a build removes a handed-over name, the keys become an offer again, which the approvers can accept once more.
func TestOneBuildCannotEndASignedHandover(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()), s.lookUpDB(s.policy).Forget(ctx))
	if _, _, err := s.lookUpDB(s.policy).Pin(ctx, first); !errors.Is(err, workloadkeys.ErrWaiting) {
		t.Errorf("after a build has removed the name: %v; want ErrWaiting", err)
	}
	s.mustSucceed(s.submitNext(s.handoverStatement()))
	s.expectHandedKeys("raw/32")
}

func TestOfferStopsNoProgramThatHasItsKey(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	_, _, err := s.lookUpDB(s.policy).Pin(ctx, first)
	s.mustSucceed(err)
	s.mustOffer("raw/32", true)
	if err := s.lookUpDB(s.policy).Need(ctx, first); err != nil {
		t.Errorf("version=1.1 of a name that has this version: %v", err)
	}
}

// Wrapping a handed-over key again changes the hold's counter, which names the wrapping key. That must not count as a move, whereas every
// change of the name's own version does.
func TestOnlyAChangeOfTheNamesVersionIsAMove(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()), s.changeVersions(govern.RotateKeys, 2, false))
	n := s.lookUpDB(s.policy)
	s.mustSucceed(n.Rewrap(ctx))
	if n.View().Stamp.Moved {
		t.Error("a new wrapping counts as a move")
	}
	for _, counter := range []uint64{2, 1, 2} {
		before := n.View().Stamp.Revision
		s.mustSucceed(n.Keep(ctx, api.Version{Generation: 1, Counter: counter}))
		if now := n.View().Stamp; !now.Moved || !before.Before(now.Revision) {
			t.Errorf("the move to %d has the stamp %+v, after %+v", counter, now, before)
		}
	}
}

// A program's data is encrypted with the policy's own key. Its hold is lost, and an image hands over another key of that name. The
// program's record detects the different key, so its next start fails.
func TestRecordFileRefusesAnotherHandedKey(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	program := &workloadkeys.Workload{NewestGeneration: true}
	start := func() error {
		n := s.lookUpDB(s.policy)
		_, err := program.Key(ctx, n, "raw/32", must[api.Version](t)(program.Select(ctx, n)))
		return err
	}
	s.mustSucceed(start(), s.lookUpDB(s.policy).Forget(ctx))
	s.mustOffer("raw/32", false)
	s.mustSucceed(s.submitNext(s.handoverStatement()), s.lookUpDB(s.policy).Keep(ctx, first))
	if err := start(); !errors.Is(err, workloadkeys.ErrOtherKey) {
		t.Errorf("a start with the other key: %v; want ErrOtherKey", err)
	}
}
