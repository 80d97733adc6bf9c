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

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// DevPolicy returns the name of an app's policy on the cluster of 'claviger dev'. It cuts the app's name to api.MaxSlot
// bytes.
func DevPolicy(app string) string { return policy.DevTeam + "/" + app[:min(len(app), api.MaxSlot)] }

// setUpPolicy gives the app a policy, so that later builds can read the data of this one. It uses --policy if that is
// set. Otherwise it creates a policy on the cluster of 'claviger dev', and leaves that to the user on any other
// cluster.
func (a *newApp) setUpPolicy(ctx context.Context, s *cli.Streams, pinned *clusterfile.File) error {
	dir := filepath.Dir(a.clusterFile)
	if a.policy != "" {
		if err := a.flags.ResolvePolicyName(ctx, &a.policy); err != nil {
			return err
		}
		c, err := userinput.ParseConstraint("--policy", a.policy)
		a.policy = c.String()
		return err
	}
	if !exists(filepath.Join(dir, connect.DevOperator)) { // not the cluster of 'claviger dev'
		return nil
	}

	a.approver = filepath.Join(dir, policy.DevApprover)
	approver, err := loadOrCreateApprover(s, a.approver)
	if err != nil {
		return err
	}
	code := sim.App(a.name).MREnclave()
	d := &govern.Document{
		Policy:    DevPolicy(a.name),
		Allow:     []govern.Alternative{{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}}},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{publicLine(approver)}},
	}
	d, err = d.Normal()
	if err != nil {
		return err
	}
	statement := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: pinned.ClusterID, Document: d}
	text, err := statement.Marshal()
	if err != nil {
		return err
	}

	if !connect.Listens(pinned.Endpoints) {
		// The cluster is not running. The policy's ID is the hash of the statement, so the app can name it already.
		a.policy = "POLICY:" + govern.Hash(text).String()
		a.pendingPolicy, err = policy.DocumentText(d)
		return err
	}
	f := connect.Flags{Streams: s, Cluster: a.clusterFile, Sim: filepath.Join(dir, "world.json"), Timeout: initTimeout}
	return f.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		id, err := makeDevPolicy(ctx, v, s, filepath.Join(dir, connect.DevOperator), approver, text, d.Policy)
		if err != nil {
			return connect.Unreached(err)
		}
		a.policy = "POLICY:" + id.String()
		return a.warnOfMissingBuild(ctx, s, v, d.Allow[0])
	})
}

// warnOfMissingBuild checks the app's policy, which may be that of an earlier project with the same name. It does not add the build,
// because that would undo a revocation, or give this program the other project's keys.
func (a *newApp) warnOfMissingBuild(ctx context.Context, s *cli.Streams, v *connect.View, build govern.Alternative) error {
	p, events, err := admin.Inspect(ctx, v, a.policy)
	if err != nil {
		return connect.Unreached(err)
	}
	for _, entry := range govern.InForce(events).Allow {
		if buildmatch.Compare(entry, buildmatch.OfEntry(build)).Verdict == buildmatch.Matches {
			return nil
		}
	}
	a.allowCommand = fmt.Sprintf("claviger policy allow %s C:%s --cluster %s --key %s",
		p.Name, build.SGX.Enclave, remedy.Path(a.clusterFile), remedy.Path(a.approver))
	s.Notice(fmt.Sprintf("warning: the policy %s already exists, and does not list this program's build", p.Name))
	return nil
}

const (
	initTimeout = 30 * time.Second
	tidyTimeout = 5 * time.Minute
)

// publicLine returns the public key in the format of an SSH .pub file.
func publicLine(key ssh.Signer) string {
	return fmt.Sprintf("%s %s", bytes.TrimSpace(ssh.MarshalAuthorizedKey(key.PublicKey())), policy.DevApprover)
}

// loadOrCreateApprover returns the SSH key that approves the policies of 'claviger dev'. It generates the key if the
// named file does not exist.
func loadOrCreateApprover(s *cli.Streams, name string) (ssh.Signer, error) {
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
	block, err := ssh.MarshalPrivateKey(private, policy.DevApprover)
	if err != nil {
		return nil, err
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		return nil, err
	}
	// Write the public key first, because a later run assumes that both files exist if the private key does.
	if err := files.Replace(name+".pub", []byte(publicLine(signer)+"\n")); err != nil {
		return nil, err
	}
	return signer, files.WriteNew(name, pem.EncodeToMemory(block))
}

// makeDevPolicy creates the named policy on the cluster of 'claviger dev', and returns its ID. It signs and submits the given
// text of the creating statement. If the policy exists already and has the same approver, it returns that policy's ID.
func makeDevPolicy(ctx context.Context, v *connect.View, s *cli.Streams, operator string, approver ssh.Signer, text []byte, name string) (api.ID, error) {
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
	if err := submitAsOperator(ctx, v, s, operator, devTeam(approver)); err != nil {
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
	return &api.Team{Name: policy.DevTeam, Keys: [][]byte{approver.PublicKey().Marshal()}, Policies: 1000}
}

// submitAsOperator signs an admin statement with the operator's key, and submits it to the cluster.
func submitAsOperator(ctx context.Context, v *connect.View, s *cli.Streams, keyFile string, body api.AdminBody) error {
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
