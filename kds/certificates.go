package kds

import (
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/internal/authority"
	"github.com/claviger/claviger/kds/internal/rootsecrets"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// maxChainLinks limits the number of cross-certificates in a chain. In a cross-certificate, one CA signs its successor. Each
// recovery creates a new CA, so a peer can verify a certificate if its trust bundle is at most this many recoveries old.
const maxChainLinks = 4

// authorityCache holds the CAs of all generations. They are created on first use.
type authorityCache struct {
	mu           sync.Mutex
	byGeneration []*authority.CA // index 0 is generation 1
}

// authoritiesOf returns the CA of each root generation, the oldest first.
func (s *Service) authoritiesOf(view state.View, manifest *api.Manifest) ([]*authority.CA, error) {
	a := &s.authorities
	a.mu.Lock()
	defer a.mu.Unlock()
	for n := uint64(len(a.byGeneration)); n < view.Generation; n++ {
		var previous *authority.CA
		if n > 0 {
			previous = a.byGeneration[n-1]
		}
		generation := n + 1
		root, err := rootsecrets.Root(s.secrets, generation)
		if err != nil {
			return nil, err
		}
		ca, err := authority.New(root, view.ClusterID, generation, manifest.Root.Simulated, previous)
		if err != nil {
			return nil, err
		}
		a.byGeneration = append(a.byGeneration, ca)
	}
	return a.byGeneration[:view.Generation], nil
}

// bundleOf returns the CAs that peers trust, the newest first. list is the result of authoritiesOf, so list[0] is generation 1.
func (s *Service) bundleOf(list []*authority.CA) (bundle [][]byte) {
	oldestGeneration := s.machine.Authority(s.slot).Oldest
	for _, ca := range slices.Backward(list[oldestGeneration-1:]) {
		bundle = append(bundle, ca.Certificate.Raw)
	}
	return bundle
}

// Bundle returns the cluster's CA certificates. It needs no authentication.
func (s *Service) Bundle(ctx context.Context) (api.Bundle, error) {
	bundle, err := s.currentBundle(ctx)
	return bundle, s.finishRequest("bundle", err)
}

func (s *Service) currentBundle(ctx context.Context) (api.Bundle, error) {
	if err := s.store.Read(ctx); err != nil {
		return api.Bundle{}, err
	}
	view, manifest, err := s.liveView()
	if err != nil {
		return api.Bundle{}, err
	}
	list, err := s.authoritiesOf(view, manifest)
	if err != nil {
		return api.Bundle{}, err
	}
	return api.Bundle{ClusterID: view.ClusterID, Epoch: view.Epoch, Certificates: s.bundleOf(list)}, nil
}

// Certificate issues a certificate to the enclave whose evidence is bound to the request's channel. All names come from the policy.
func (s *Service) Certificate(ctx context.Context, ev api.Evidence, req api.CertificateRequest) (api.CertificateReply, error) {
	charged := false // set once the request has counted against the quotas, so that a retry does not count again
	reply, err := decideRelease(ctx, s, func() (api.CertificateReply, error) { return s.issueCertificate(ctx, ev, &req, &charged) })
	return reply, s.finishRequest("certificate", err)
}

func (s *Service) issueCertificate(ctx context.Context, ev api.Evidence, req *api.CertificateRequest, charged *bool) (api.CertificateReply, error) {
	sum := sha256.Sum256(req.PublicKey) // the record of the release uses this hash as its name
	request, err := s.parsePolicyRequest(ctx, req.Check(), req.Constraint, hex.EncodeToString(sum[:]), api.RecordCertificate)
	if err != nil {
		return api.CertificateReply{}, err
	}
	key, err := authority.ParseKey(req.PublicKey)
	if err != nil {
		return api.CertificateReply{}, api.NewProblem(api.CodeBadRequest, err.Error())
	}

	var leaf authority.Leaf
	g, err := s.release(ctx, ev, request, charged, func(g *grant) (err error) {
		g.version = api.Version{Generation: g.view.Generation}
		leaf, err = s.leafFor(ctx, g, key)
		return err
	})
	if err != nil {
		return api.CertificateReply{}, err
	}

	list, err := s.authoritiesOf(g.view, g.manifest)
	if err != nil {
		return api.CertificateReply{}, err
	}
	leaf.Serial = g.requestID
	der, err := list[len(list)-1].Issue(leaf) // the newest CA issues it
	if err != nil {
		return api.CertificateReply{}, err
	}
	reply := api.CertificateReply{Chain: [][]byte{der}, Bundle: s.bundleOf(list), Issued: leaf.Issued, Receipt: *g.receipt}
	firstLinked := max(1, len(list)-maxChainLinks) // the first CA has no predecessor, and so no cross-certificate
	for _, ca := range slices.Backward(list[firstLinked:]) {
		reply.Chain = append(reply.Chain, ca.Link)
	}
	return reply, nil
}

// leafFor returns the fields of a certificate, taken from the policy in force. The grant g is the decision to issue it.
func (s *Service) leafFor(ctx context.Context, g *grant, key *ecdsa.PublicKey) (authority.Leaf, error) {
	if err := s.checkConfirmed(g.condition.policy); err != nil {
		return authority.Leaf{}, err
	}
	name := g.condition.policy.Name
	if g.condition.policy.NameTaken() { // a certificate states the name, so a team member could otherwise impersonate the policy that owns it
		return authority.Leaf{}, &policy.Denied{Failures: []policy.Failure{{
			Clause: "certificates",
			Want:   "a policy that owns its name",
			Got:    name,
			Hint:   "another policy has this name, so this one gets no certificates",
		}}}
	}

	settings := g.condition.rules.Certificates
	team, _, _ := strings.Cut(name, "/")
	rights := s.machine.Rights(team)
	if err := settings.Within(&rights); err != nil { // the operators have removed a domain from the team
		return authority.Leaf{}, &policy.Denied{Failures: []policy.Failure{{
			Clause: "certificates.dns",
			Want:   fmt.Sprintf("names in %q", rights.Domains),
			Got:    strings.Join(settings.DNS, " "),
			Hint:   err.Error(),
		}}}
	}

	if withheld := g.condition.policy.WithheldNames(); len(withheld) > 0 {
		return authority.Leaf{}, &policy.Denied{Failures: []policy.Failure{{
			Clause: "certificates.dns",
			Want:   "names that belong to this policy",
			Got:    strings.Join(withheld, " "),
			Hint: "a repair has added these names; if no other policy lists them, " +
				"the operators grant them with 'claviger cluster rights " + team + " --unlock-names'",
		}}}
	}

	lifetime, err := settings.Life()
	if err != nil {
		return authority.Leaf{}, err
	}
	issued, err := s.clock.timeOfIssue(ctx, g.assessment, lifetime)
	leaf := authority.Leaf{
		Key:      key,
		Policy:   name,
		DNS:      settings.Names(),
		Issued:   issued,
		Ahead:    s.clock.clockAhead(issued),
		Lifetime: lifetime,
	}
	return leaf, err
}
