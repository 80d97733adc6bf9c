package admin

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func enclaveEntry(digit string) govern.Alternative {
	return govern.Alternative{SGX: &govern.SGX{Enclave: strings.Repeat(digit, 64)}}
}

func exampleDocument() *govern.Document {
	d := &govern.Document{
		Policy:    "acme/orders",
		Allow:     []govern.Alternative{enclaveEntry("a"), enclaveEntry("b")},
		Approvers: govern.Approvers{Threshold: 3},
		Writers:   []string{governtest.New(5).Text()},
	}
	for n := range byte(4) {
		d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(n+1).Text())
	}
	return d
}

func exampleChange(edit func(*govern.Document)) govern.Statement {
	d := exampleDocument()
	edit(d)
	return govern.Statement{Kind: govern.Change, Document: d}
}

// A field such as max_age could smuggle in a constraint token that the description does not show. PlanOf must refuse such a statement,
// even if the cluster has accepted it, so that no approver signs it.
func TestPlanRefusesSmuggledTokens(t *testing.T) {
	t.Parallel()
	for age, want := range map[string]error{"P90D": nil, "P90D C:" + strings.Repeat("ee", 32): govern.ErrDocument} {
		d := exampleDocument()
		d.Allow[0].TCB = &govern.TCB{MaxAge: age}
		st := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: d}
		p, err := PlanOf(st, d.Describe())
		if !errors.Is(err, want) || (p == nil) != (want != nil) {
			t.Errorf("max_age %q: plan %v and error %v, want error %v", age, p, err, want)
		}
	}
}

func TestIncludeCopiesOnlyRemovals(t *testing.T) {
	t.Parallel()
	waiting := exampleChange(func(d *govern.Document) {
		d.Allow[0] = enclaveEntry("c")
		d.Approvers.Keys[0] = governtest.New(6).Text()
		d.Approvers.Threshold = 1
		d.Writers[0] = governtest.New(7).Text()
	})
	want := exampleDocument()
	want.Allow = want.Allow[1:]
	want.Approvers.Keys = want.Approvers.Keys[1:]
	want.Writers = nil

	got := exampleDocument()
	if _, err := includeRemovals(got, &pendingProposal{Statement: &waiting, old: exampleDocument()}); err != nil {
		t.Fatalf("include the proposal: %v", err)
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("document = %q, want %q", got.Describe(), want.Describe())
	}
}
