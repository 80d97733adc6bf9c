package kds

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// authorizePolicyRead checks that an approver has signed the request, and returns the policy.
func (s *Service) authorizePolicyRead(view state.View, req api.UsageRequest) (*state.Policy, error) {
	st, key, err := s.verifyReadStatement(view, req.Statement, req.Signature)
	if err != nil {
		return nil, err
	}
	id, whole := st.Policy, st.Policy.IsZero()
	if whole {
		id = req.Policy
	}
	p, ok := s.machine.Policy(id)
	if !ok || (!whole && st.Name != p.Name) || (whole && !strings.HasPrefix(p.Name, st.Name+"/")) {
		return nil, refuseStatement(stageCluster, state.ErrPolicy)
	}
	rules, err := s.rulesOf(p)
	if err != nil {
		return nil, err
	}
	if _, ok := rules.Approvers.Find(key.Wire); !ok {
		return nil, refuseStatement(stageSignatures, fmt.Errorf("%w: %s is not one of its approvers", state.ErrApprover, key.Fingerprint()))
	}
	return p, nil
}

// verifyReadStatement checks a signed statement that asks for read access for a day. The caller must check what the signer may
// read.
func (s *Service) verifyReadStatement(view state.View, statement string, signature []byte) (*govern.Statement, govern.Key, error) {
	text, now := []byte(statement), s.judge.Now()
	refuse := func(stage string, err error) (*govern.Statement, govern.Key, error) {
		return nil, govern.Key{}, refuseStatement(stage, err)
	}
	st, err := govern.Parse(text)
	switch {
	case err != nil:
		return refuse(stageForm, err)
	case st.Kind != govern.Read:
		return refuse(stageForm, fmt.Errorf("it is not a read statement: %s", st.Kind))
	case st.Cluster != view.ClusterID:
		return refuse(stageCluster, state.ErrPolicy)
	case st.Epoch != view.Epoch:
		return refuse(stageEpoch, state.ErrEpoch)
	case st.Expired(now) || st.Expires > now.Add(maxReadValidity).UTC().Format(time.DateOnly):
		return refuse(stageContent, state.ErrExpired)
	}
	key, err := govern.Verify(text, signature)
	if err != nil {
		return refuse(stageSignatures, err)
	}
	return st, key, nil
}

// Policies lists the policies of a team. A member of the team sees all of them. Other signers see only the policies that name them
// as an approver.
func (s *Service) Policies(ctx context.Context, req api.ListRequest) (api.PolicyList, error) {
	list, err := s.listPolicies(ctx, req)
	return list, s.finishRequest("policies", err)
}

const (
	policyScanBatch   = 512
	maxListedPolicies = 256 // in one reply
)

func (s *Service) listPolicies(ctx context.Context, req api.ListRequest) (api.PolicyList, error) {
	if err := req.Check(); err != nil {
		return api.PolicyList{}, err
	}
	if err := s.store.Read(ctx); err != nil {
		return api.PolicyList{}, err
	}
	view, _, err := s.liveView()
	if err != nil {
		return api.PolicyList{}, err
	}
	st, key, err := s.verifyReadStatement(view, req.Statement, req.Signature)
	if err != nil {
		return api.PolicyList{}, err
	}
	if !st.Policy.IsZero() {
		return api.PolicyList{}, refuseStatement(stageForm, errors.New("it is about one policy, and not about a team"))
	}
	out := api.PolicyList{ClusterID: view.ClusterID, Team: st.Name, Policies: []api.PolicyLine{}}
	member := slices.ContainsFunc(s.machine.Teams(), func(t state.Team) bool {
		return t.Team.Name == st.Name && slices.ContainsFunc(t.Team.Keys, func(k []byte) bool { return bytes.Equal(k, key.Wire) })
	})
	text := base64.StdEncoding.EncodeToString(key.Wire)
	text = text[max(0, len(text)-32):] // use the end, because keys of one type have the same prefix
	for after := req.After; ctx.Err() == nil; {
		looked := s.machine.PoliciesOf(st.Name, after, policyScanBatch)
		if len(looked) == 0 {
			return out, nil
		}
		for _, p := range looked {
			after = p.Name
			if !member && !(bytes.Contains(p.InForce.Statement, []byte(text)) && s.isApprover(p, key)) {
				continue
			}
			if n := len(out.Policies); n == maxListedPolicies { // the cursor is a listed name, so it reveals no other policy
				out.After = out.Policies[n-1].Name
				return out, nil
			}
			out.Policies = append(out.Policies, api.PolicyLine{ID: p.ID, Name: p.Name, Accepted: p.Accepted, Counter: p.Counter, Open: uint64(len(p.Open))})
		}
	}
	return api.PolicyList{}, ctx.Err()
}

func (s *Service) isApprover(p *state.Policy, key govern.Key) bool {
	rules, err := s.rulesOf(p)
	if err != nil {
		return false
	}
	_, ok := rules.Approvers.Find(key.Wire)
	return ok
}

const maxReadValidity = 24 * time.Hour
