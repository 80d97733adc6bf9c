package dev

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hiddeco/sshsig"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// devOperator is the key of the operator of 'claviger dev', beside its world.
const devOperator = "dev-operator.key"

// DevPolicy is the name of an app's policy there.
func DevPolicy(app string) string { return policy.DevTeam + "/" + app[:min(len(app), api.MaxSlot)] }

// govern gives the app a policy, so that its next build finds the data of this one. On the cluster of 'claviger dev' it creates one. Elsewhere
// people do, and may have named it.
func (a *newApp) govern(ctx context.Context, s *cli.Streams, pinned *clusterfile.File) error {
	dir := filepath.Dir(a.cluster)
	if a.policy != "" {
		c, err := userinput.ParseConstraint("--policy", a.policy)
		a.policy = c.String()
		return err
	}
	if !exists(filepath.Join(dir, devOperator)) {
		return nil
	}
	a.approver = filepath.Join(dir, policy.DevApprover)
	approver, err := approverOf(s, a.approver)
	if err != nil {
		return err
	}
	code := sim.App(a.name).MREnclave()
	d := &govern.Document{
		Policy: DevPolicy(a.name), Allow: []govern.Alternative{{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}}},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{publicLine(approver)}},
	}
	if d, err = d.Normal(); err != nil {
		return err
	}
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: pinned.ClusterID, Document: d}).Marshal()
	if err != nil {
		return err
	}
	if !connect.Listens(pinned.Endpoints) { // the id is known all the same
		a.policy = "POLICY:" + govern.Hash(text).String()
		a.document, err = policy.DocumentText(d)
		return err
	}
	f := connect.Flags{Streams: s, Cluster: a.cluster, Sim: filepath.Join(dir, "world.json"), Timeout: patienceOfInit}
	return f.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		id, err := makeDevPolicy(ctx, v, s, filepath.Join(dir, devOperator), approver, text, d.Policy)
		a.policy = "POLICY:" + id.String()
		return connect.Unreached(err)
	})
}

const (
	patienceOfInit = 30 * time.Second
	patienceOfTidy = 5 * time.Minute
)

// publicLine is the public key as in a .pub file.
func publicLine(key ssh.Signer) string {
	return fmt.Sprintf("%s %s", bytes.TrimSpace(ssh.MarshalAuthorizedKey(key.PublicKey())), policy.DevApprover)
}

// approverOf reads the SSH key that approves policies of 'claviger dev', and makes it first if there is none.
func approverOf(s *cli.Streams, name string) (ssh.Signer, error) {
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		_, private, err := ed25519.GenerateKey(rand.Reader)
		if err != nil {
			return nil, err
		}
		block, err := ssh.MarshalPrivateKey(private, policy.DevApprover)
		if err != nil {
			return nil, err
		}
		signer, err := ssh.NewSignerFromKey(private)
		if err != nil {
			return nil, err
		}
		if err := files.Replace(name+".pub", []byte(publicLine(signer)+"\n")); err != nil { // first, because the secret file marks the end
			return nil, err
		}
		return signer, files.WriteNew(name, pem.EncodeToMemory(block))
	}
	raw, err := s.ReadText(name, 4<<10)
	if err != nil {
		return nil, err
	}
	signer, err := ssh.ParsePrivateKey(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w; delete it to get a new one", name, err)
	}
	return signer, nil
}

// makeDevPolicy creates a policy on the cluster of 'claviger dev', or returns the one that is there.
func makeDevPolicy(ctx context.Context, v *connect.View, s *cli.Streams, operator string, approver ssh.Signer, text []byte, name string) (api.ID, error) {
	p, events, err := policy.Inspect(ctx, v, name)
	if err == nil {
		if _, ours := govern.InForce(events).Approvers.Find(approver.PublicKey().Marshal()); !ours {
			return p.ID, cli.Usagef("the policy %s already exists with other approvers: use it with --policy POLICY:%s, or choose another app name", name, p.ID)
		}
		return p.ID, nil
	}
	if !errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return api.ID{}, err
	}
	signature, err := sshsig.Sign(bytes.NewReader(text), approver, sshsig.HashSHA512, govern.Namespace)
	if err != nil {
		return api.ID{}, err
	}
	create := api.StatementRequest{Statement: string(text), Signatures: [][]byte{signature.Marshal()}}
	reply, err := v.Client.Govern(ctx, create)
	if _, refused := errors.AsType[*api.Problem](err); !refused {
		return reply.Policy, err
	}
	// The team is not there yet, or was made for a key that is gone.
	if err := operate(ctx, v, s, operator, devTeam(approver)); err != nil {
		return api.ID{}, err
	}
	reply, err = v.Client.Govern(ctx, create)
	return reply.Policy, err
}

func devTeam(approver ssh.Signer) *api.Team {
	return &api.Team{Name: policy.DevTeam, Keys: [][]byte{approver.PublicKey().Marshal()}, Policies: 1000}
}

// operate has the operator of 'claviger dev' sign a statement.
func operate(ctx context.Context, v *connect.View, s *cli.Streams, operator string, body api.AdminBody) error {
	key, err := cluster.ReadOperator(s, operator)
	if err != nil {
		return err
	}
	now, err := v.Client.Cluster(ctx)
	if err != nil {
		return err
	}
	raw, err := api.NewAdmin(now.ClusterID, now.Epoch, max(now.AdminSequence, v.FromLeader(ctx).AdminSequence)+1, body)
	if err != nil {
		return err
	}
	_, err = v.Client.Operate(ctx, api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, key)})
	return err
}
