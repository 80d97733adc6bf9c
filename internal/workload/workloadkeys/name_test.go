package workloadkeys_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// expectRetirementRefused fails unless the retirement of a counter is refused for a holder.
func (s *site) expectRetirementRefused(counter uint64, holder string) {
	s.t.Helper()
	if err := s.changeVersions(govern.RetireKeys, counter, false); err == nil || !strings.Contains(err.Error(), holder) {
		s.t.Fatalf("the retirement of %d, with the holder %s: %v; want a refusal that names it", counter, holder, err)
	}
}

// A workload uses a key without recording a hold. The cluster learns of it only when it refuses the disabled version.
func TestDisabledVersionFindsAnUnknownHolder(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.mustSucceed(s.policy.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Store, Name: "notes"}, 1))
	key := must[secret.Key](t)(s.policy.At(ctx, "clone", "raw/32", 1))
	s.mustSucceed(s.changeVersions(govern.RotateKeys, 2, false), s.changeVersions(govern.DisableKeys, 1, false), s.policy.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Store, Name: "notes"}, 2))
	if live := must[workloadkeys.Span](t)(s.policy.Refresh(ctx)); live != (workloadkeys.Span{Oldest: 1, Newest: 2, Disabled: 1}) {
		t.Errorf("the versions: %+v", live)
	}
	_, public := s.client.PublicKey(ctx, api.PublicKeyRequest{Constraint: s.policy.Constraint(), Name: "stranger", Purpose: "age", Version: first})
	if h := s.listHolders(); len(h) != 1 {
		t.Errorf("a request without evidence has made a holder: %+v", h)
	}
	_, private := s.policy.At(ctx, "clone", "raw/32", 1)
	for _, err := range []error{public, private} {
		if !errors.Is(err, workloadkeys.ErrDisabled) || !strings.Contains(err.Error(), "claviger key enable acme/notes") {
			t.Errorf("a disabled version: %v; want ErrDisabled with the command that enables it", err)
		}
	}
	asked := s.listHolders()[0]
	if asked.Kind != api.HolderAsked || !strings.HasPrefix(asked.Name, "clone@") {
		t.Fatalf("first holder = %+v, want asked:clone@...", asked)
	}
	if asked.Build == nil {
		t.Fatalf("holder %+v has no build", asked)
	}
	if asked.Time.IsZero() {
		t.Fatalf("holder %+v has no time", asked)
	}
	if asked.Platform.IsZero() {
		t.Fatalf("holder %+v has no platform", asked)
	}
	s.expectRetirementRefused(1, "asked:clone@")
	s.mustSucceed(s.changeVersions(govern.EnableKeys, 0, false))
	if !must[secret.Key](t)(s.policy.At(ctx, "clone", "raw/32", 1)).Equal(key) {
		t.Error("the enabled version has another key")
	}
	s.expectRetirementRefused(1, "asked:clone@")
	s.mustSucceed(s.submitNext(govern.Statement{Kind: govern.MoveHolders, Holders: "asked:" + asked.Name, Counter: 2}), s.changeVersions(govern.RetireKeys, 1, false))
	if _, err := s.policy.At(ctx, "clone", "raw/32", 1); !errors.Is(err, workloadkeys.ErrRetired) {
		t.Errorf("a retired version: %v; want ErrRetired", err)
	}
}

// A writer uses version 2 and then goes offline. Overriding its hold to retire version 1 must leave version 2 protected.
func TestOverrideGivesUpOnlyTheRetiredVersions(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	must[uint64](t)(s.policy.ForWriting(ctx, "cards"))
	unheld := func() error {
		_, _, err := s.client.Key(ctx, api.KeyRequest{Constraint: s.policy.Constraint(), Name: "blobs", Purpose: "aes-256", Newest: true})
		return err
	}
	s.mustSucceed(unheld(), s.changeVersions(govern.RotateKeys, 2, false), unheld())
	must[secret.Key](t)(s.policy.At(ctx, "cards", "aes-256", 2))
	s.mustSucceed(s.changeVersions(govern.RetireKeys, 1, true), s.changeVersions(govern.RotateKeys, 3, false))
	s.expectRetirementRefused(2, "named:blobs (version 2), named:cards (version 2)")
	s.mustSucceed(s.policy.Moved(ctx, "cards", 3))
	if err := s.changeVersions(govern.RetireKeys, 2, false); err == nil || err.Error() != "named:blobs (version 2)" {
		t.Fatalf("the holders of version 2 after the move: %v; want only named:blobs", err)
	}
	s.mustSucceed(s.changeVersions(govern.RetireKeys, 2, true))
	s.mustSucceed(s.changeVersions(govern.RotateKeys, 4, false), s.policy.Moved(ctx, "cards", 4), s.changeVersions(govern.RetireKeys, 3, false))
}

// Keep refuses a retired version. SetBack, which is for restored data, accepts it, and requests for the name's key then fail.
func TestRestoredDataSetsItsNameBackToARetiredVersion(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	must[uint64](t)(s.policy.Pin(ctx, "db", 0))
	s.mustSucceed(s.changeVersions(govern.RotateKeys, 2, false), s.policy.Moved(ctx, "db", 2), s.changeVersions(govern.RetireKeys, 1, false))
	if err := s.lookUpDB(s.policy).Keep(ctx, first); !errors.Is(err, workloadkeys.ErrRetired) {
		t.Errorf("a move to a retired version: %v; want ErrRetired", err)
	}
	s.mustSucceed(s.lookUpDB(s.policy).SetBack(ctx, 1))
	n := s.lookUpDB(s.policy)
	if _, err := n.Key(ctx, "aes-256", n.Version()); !errors.Is(err, workloadkeys.ErrRetired) {
		t.Errorf("the name has version %+v: %v; want ErrRetired", n.Version(), err)
	}
}

func TestListHasAllNamesOfAPrefix(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	const many = 501 // more than one reply has
	for i := range many {
		s.mustSucceed(s.policy.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: fmt.Sprint("notes/", i)}, 1))
	}
	s.mustSucceed(s.policy.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: "notes2/0"}, 1))
	if list := must[[]api.PolicyHolder](t)(s.policy.List(ctx, workloadkeys.Program, "notes/")); len(list) != many {
		t.Errorf("List returned %d names, want %d", len(list), many)
	}
	if list := must[[]api.PolicyHolder](t)(s.image.List(ctx, workloadkeys.Program, "notes/")); len(list) != 0 {
		t.Errorf("another binding lists %d names", len(list))
	}
}
