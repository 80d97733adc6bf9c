package agenttest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Errors for FakeState.
var (
	ErrAway    = errors.New("connection refused")
	ErrShutOut = api.NewProblem(api.CodePolicyDenied, "the build is shut out")
)

// Fake is a cluster without a network. It implements agent.Cluster and renewal.Authority, but has no keys.
type Fake struct {
	agent.Cluster

	mu    sync.Mutex
	state FakeState
}

// FakeState is the state of a Fake that a test can read and change.
type FakeState struct {
	Err            error // of all calls
	CertificateErr error
	ReadErr        error
	Lifetime       time.Duration
	Clock          time.Duration // how far the cluster's clock is ahead of the guest's
	Epoch          uint64
	Secrets        map[string]client.Secret
	Unconfirmed    bool
	Bundle         []*x509.Certificate

	Reads, Issued, Polls, Lists, Bundles int
}

// NewFake returns a cluster whose certificates last an hour.
func NewFake() *Fake {
	return &Fake{state: FakeState{Lifetime: time.Hour, Epoch: 1, Secrets: map[string]client.Secret{}, Bundle: []*x509.Certificate{{Raw: []byte("CA 1")}}}}
}

// Config returns the configuration to pass to Start.
func (f *Fake) Config() agent.Config { return agent.Config{Cluster: f, Policy: "POLICY:fake"} }

// Change changes the state, and returns a copy. The function may be nil.
func (f *Fake) Change(change func(*FakeState)) FakeState {
	f.mu.Lock()
	defer f.mu.Unlock()
	if change != nil {
		change(&f.state)
	}
	now := f.state
	now.Secrets = maps.Clone(now.Secrets)
	return now
}

// Put writes the next version of a secret. The empty value deletes it.
func (f *Fake) Put(name, value string) {
	f.Change(func(s *FakeState) {
		info := api.SecretInfo{Name: name, Version: s.Secrets[name].Version + 1, Time: time.Now(), Deleted: value == ""}
		s.Secrets[name] = client.Secret{SecretInfo: info, Value: []byte(value)}
	})
}

func (f *Fake) Poll(context.Context) (api.HoldReply, error) {
	s := f.Change(func(s *FakeState) { s.Polls++ })
	reply := api.HoldReply{Epoch: s.Epoch}
	reply.Changes.Secrets = fmt.Sprint(s.Epoch, s.list())
	for _, ca := range s.Bundle {
		reply.Changes.Bundle += string(ca.Raw)
	}
	return reply, s.Err
}

func (f *Fake) Live() workloadkeys.Span { return workloadkeys.Span{} }

func (f *Fake) Refresh(context.Context) (workloadkeys.Span, error) {
	return workloadkeys.Span{}, f.Change(nil).Err
}

func (f *Fake) Secret(_ context.Context, name string) (*client.Secret, error) {
	s := f.Change(func(s *FakeState) { s.Reads++ })
	if err := errors.Join(s.Err, s.ReadErr); err != nil {
		return nil, err
	}
	secret, ok := s.Secrets[name]
	if !ok || secret.Deleted {
		return nil, api.NewProblem(api.CodeNoSecret, "no such secret")
	}
	secret.Value, secret.Epoch = slices.Clone(secret.Value), s.Epoch
	return &secret, nil
}

func (f *Fake) Secrets(context.Context) (api.SecretList, error) {
	s := f.Change(func(s *FakeState) { s.Lists++ })
	return s.list(), s.Err
}

func (s FakeState) list() api.SecretList {
	list := api.SecretList{Unconfirmed: s.Unconfirmed}
	for _, name := range slices.Sorted(maps.Keys(s.Secrets)) {
		list.Secrets = append(list.Secrets, s.Secrets[name].SecretInfo)
	}
	return list
}

func (f *Fake) PolicyName(context.Context, string) (string, error) { return "", f.Change(nil).Err }

func (f *Fake) Bundle(context.Context) ([]*x509.Certificate, error) {
	s := f.Change(func(s *FakeState) { s.Bundles++ })
	return s.Bundle, s.Err
}

// Certificate returns a leaf that no CA has signed.
func (f *Fake) Certificate(_ context.Context, _ string, key *ecdsa.PublicKey) (*client.Certificate, error) {
	s := f.Change(nil)
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err := errors.Join(err, s.Err, s.CertificateErr); err != nil {
		return nil, err
	}
	now := time.Now().Add(s.Clock).Truncate(time.Second)
	template := &x509.Certificate{NotBefore: now, NotAfter: now.Add(s.Lifetime), URIs: []*url.URL{{Scheme: "spiffe", Host: "fake.claviger", Path: "/acme/shop"}}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key, signer)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	f.Change(func(s *FakeState) { s.Issued++ })
	return &client.Certificate{Chain: []*x509.Certificate{leaf}, Bundle: s.Bundle, Issued: now}, err
}
