package dev

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
)

// demoApprover implements simsite.Approver. Its key exists only in memory, and it keeps no journal.
type demoApprover struct {
	streams *cli.Streams
	key     ssh.Signer
}

func newDemoApprover(s *cli.Streams) (*demoApprover, error) {
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	key, err := ssh.NewSignerFromKey(private)
	if err != nil {
		return nil, err
	}
	return &demoApprover{streams: s, key: key}, nil
}

func (a *demoApprover) PublicKey() string { return devpolicy.PublicLine(a.key) }

// Sign passes the statement through the gate, as the commands for policies do.
func (a *demoApprover) Sign(ctx context.Context, cluster *client.Client, statement *govern.Statement) ([]byte, error) {
	now, err := cluster.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	var current *api.Policy
	if statement.Kind != govern.Create {
		p, err := cluster.Policy(ctx, statement.Policy.String())
		if err != nil {
			return nil, err
		}
		current = &p
	}
	view := &connect.View{Target: &connect.Target{}, Client: cluster, Now: now}
	g, err := gate.Open(ctx, view, current, gate.Signer{Streams: a.streams})
	if err != nil {
		return nil, err
	}
	cleared, err := g.Check(gate.Request{Statement: statement, Source: gate.FromPerson}).Clearance()
	if err != nil {
		return nil, err
	}
	return gate.SignWith(a.key, cleared)
}
