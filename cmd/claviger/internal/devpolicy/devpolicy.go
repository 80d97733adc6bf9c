package devpolicy

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Name returns the name of an app's policy on the cluster of 'claviger dev'. It cuts the app's name to api.MaxSlot
// bytes.
func Name(app string) string { return connect.DevTeam + "/" + app[:min(len(app), api.MaxSlot)] }

// PublicLine returns the public key in the format of an SSH .pub file.
func PublicLine(key ssh.Signer) string {
	return fmt.Sprintf("%s %s", bytes.TrimSpace(ssh.MarshalAuthorizedKey(key.PublicKey())), connect.DevApprover)
}

// LoadOrCreateApprover returns the SSH key that approves the policies of 'claviger dev'. It generates the key if the
// named file does not exist.
func LoadOrCreateApprover(s *cli.Streams, name string) (ssh.Signer, error) {
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return createApprover(name)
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

// createApprover generates an SSH key, and writes it to the named file and its public key to name.pub.
func createApprover(name string) (ssh.Signer, error) {
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	block, err := ssh.MarshalPrivateKey(private, connect.DevApprover)
	if err != nil {
		return nil, err
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		return nil, err
	}
	// Write the public key first, because a later run assumes that both files exist if the private key does.
	if err := files.Replace(name+".pub", []byte(PublicLine(signer)+"\n")); err != nil {
		return nil, err
	}
	return signer, files.WriteNew(name, pem.EncodeToMemory(block))
}

// Create creates the named policy on the cluster of 'claviger dev', and returns its ID. It signs and submits the given
// text of the creating statement. If the policy exists already and has the same approver, it returns that policy's ID.
func Create(ctx context.Context, v *connect.View, s *cli.Streams, operator string, approver ssh.Signer, text []byte, name string) (api.ID, error) {
	p, events, err := admin.Inspect(ctx, v, name)
	if err == nil {
		if _, ours := govern.InForce(events).Approvers.Find(approver.PublicKey().Marshal()); !ours {
			return p.ID, cli.Usagef("the policy %s already exists with other approvers: use it with --policy POLICY:%s, or choose another app name", name, p.ID)
		}
		return p.ID, nil
	}
	if !errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return api.ID{}, err
	}

	signature, err := signCreation(approver, text)
	if err != nil {
		return api.ID{}, err
	}
	create := api.StatementRequest{Statement: string(text), Signatures: [][]byte{signature}}
	reply, err := v.Client.Govern(ctx, create)
	if _, refused := errors.AsType[*api.Problem](err); !refused {
		return reply.Policy, err // success, or a failure other than a refusal by the cluster
	}
	// The team does not exist yet, or its member is an approver key that has been deleted. Set up the team, and try again.
	if err := SubmitAsOperator(ctx, v, s, operator, devTeam(approver)); err != nil {
		return api.ID{}, err
	}
	reply, err = v.Client.Govern(ctx, create)
	return reply.Policy, err
}

// signCreation consults no journal, because a development policy is simply created again when its cluster has lost it.
func signCreation(approver ssh.Signer, text []byte) ([]byte, error) {
	creation, err := govern.Parse(text)
	if err != nil {
		return nil, err
	}
	g, err := gate.New(gate.Facts{})
	if err != nil {
		return nil, err
	}
	cleared, err := g.Check(gate.Request{Statement: creation}).Clearance()
	if err != nil {
		return nil, err
	}
	return gate.SignWith(approver, cleared)
}

// devTeam returns the operator statement that sets up the development team, with approver as its only member.
func devTeam(approver ssh.Signer) *api.Team {
	return &api.Team{Name: connect.DevTeam, Keys: [][]byte{approver.PublicKey().Marshal()}, Policies: 1000}
}

// SubmitAsOperator signs an admin statement with the operator's key, and submits it to the cluster.
func SubmitAsOperator(ctx context.Context, v *connect.View, s *cli.Streams, keyFile string, body api.AdminBody) error {
	key, err := files.ReadOperator(s, keyFile)
	if err != nil {
		return err
	}
	status, err := v.Client.Cluster(ctx)
	if err != nil {
		return err
	}
	// The node that has answered may lag behind the leader, so continue from the higher of their sequence numbers.
	sequence := max(status.AdminSequence, v.FromLeader(ctx).AdminSequence) + 1
	raw, err := api.NewAdmin(status.ClusterID, status.Epoch, sequence, body)
	if err != nil {
		return err
	}
	_, err = v.Client.Operate(ctx, api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, key)})
	return err
}
