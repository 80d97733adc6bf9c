package agenttest

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

var (
	approver = governtest.New(1)
	slots    = simcluster.Slots[:1]
	quiet    = slog.New(slog.DiscardHandler)
)

// Cluster is a simulated node with the team acme, which has the domain acme.test.
type Cluster struct {
	t        testing.TB
	disks    string
	nodes    *simcluster.Cluster
	policies []api.ID
}

// NewCluster starts a Cluster, until the test ends.
func NewCluster(t testing.TB) *Cluster {
	disks := t.TempDir()
	places, reservation, err := simcluster.ReservePlaces(slots)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { reservation.Close() })
	c := Adopt(t, Must(simcluster.StartAt(context.Background(), sim.NewWorld([32]byte{36}, time.Now), disks, slots, places, quiet))(t))
	c.disks = disks
	return c
}

// Adopt creates the team on running nodes, and stops them when the test ends. Such a Cluster cannot be recovered.
func Adopt(t testing.TB, nodes *simcluster.Cluster) *Cluster {
	c := &Cluster{t: t, nodes: nodes}
	t.Cleanup(func() { c.nodes.Close() })
	people := c.people()
	for _, body := range []api.AdminBody{
		&api.Team{Name: "acme", Keys: [][]byte{approver.Wire()}, Policies: 5},
		&api.TeamRights{Name: "acme", SecretQuota: 1 << 20, Domains: []string{"acme.test"}},
	} {
		now := Must(people.Cluster(t.Context()))(t)
		raw := Must(api.NewAdmin(now.ClusterID, now.Epoch, now.AdminSequence+1, body))(t)
		Must(people.Operate(t.Context(), api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, c.nodes.Operator)}))(t)
	}
	return c
}

// Nodes returns the cluster of the current epoch.
func (c *Cluster) Nodes() *simcluster.Cluster { return c.nodes }

func (c *Cluster) people() *client.Client {
	people := Must(c.nodes.Client(nil))(c.t)
	c.t.Cleanup(func() { people.Close() })
	return people
}

// Guest creates the policy acme/NAME with certificates for NAME.acme.test, and returns the Config of an agent that it allows.
func (c *Cluster) Guest(name, lifetime string) agent.Config {
	id := c.govern(c.people(), &govern.Statement{Kind: govern.Create, Document: document(name, lifetime)})
	tee := Must(Must(c.nodes.World.Machine(name))(c.t).Launch(sim.App(name)))(c.t)
	guest, constraint := Must(c.nodes.Client(tee))(c.t), policy.Governed(id).String()
	c.t.Cleanup(func() { guest.Close() })
	conn := sealing.NewConnection(sealing.ConnectionConfig{
		Place:   &platform.Place{TEE: tee, Collateral: c.nodes.World.Collateral, Cluster: &clusterfile.File{Endpoints: c.nodes.Endpoints()}},
		Cluster: guest,
		Policy:  constraint,
		Log:     quiet,
		AddHint: func(_ context.Context, err error) error { return err },
	})
	c.t.Cleanup(conn.Session.Close)
	return agent.Config{Cluster: agent.Connected(guest, conn.PolicyKeys), Session: conn.Session, Client: guest, Policy: constraint, Sealing: conn}
}

// Allow creates the policy acme/NAME for one build, and returns its constraint.
func (c *Cluster) Allow(name string, build govern.Alternative) string {
	d := document(name, "1h")
	d.Allow = []govern.Alternative{build}
	return policy.Governed(c.govern(c.people(), &govern.Statement{Kind: govern.Create, Document: d})).String()
}

func document(name, lifetime string) *govern.Document {
	code, _, _ := strings.Cut(strings.TrimPrefix(sim.App(name).Constraint(), "C:"), " ")
	return &govern.Document{
		Policy: "acme/" + name, Allow: []govern.Alternative{{SGX: &govern.SGX{Enclave: code}}},
		Approvers:    govern.Approvers{Threshold: 1, Keys: []string{approver.Text()}},
		Certificates: &govern.Certificates{DNS: []string{name + ".acme.test"}, Lifetime: lifetime},
	}
}

func (c *Cluster) govern(people *client.Client, s *govern.Statement) api.ID {
	s.Claviger, s.Cluster = govern.Label, c.nodes.Pins.ClusterID
	text := Must(s.Marshal())(c.t)
	id := Must(people.Govern(c.t.Context(), api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, approver)}))(c.t).Policy
	if s.Kind == govern.Create {
		c.policies = append(c.policies, id)
	}
	return id
}

// SetLifetime changes the lifetime of certificates in a guest's policy.
func (c *Cluster) SetLifetime(name, lifetime string) {
	c.Sign(name, govern.Statement{Kind: govern.Change, Document: document(name, lifetime)})
}

// LimitKeys changes the policy of a guest, so that it has only these keys.
func (c *Cluster) LimitKeys(name string, rules ...govern.KeyRule) {
	d := document(name, "1h")
	d.Keys = rules
	c.Sign(name, govern.Statement{Kind: govern.Change, Document: d})
}

// Revoke removes all builds from the policy of a guest.
func (c *Cluster) Revoke(name string) {
	d := document(name, "1h")
	d.Allow = []govern.Alternative{}
	c.Sign(name, govern.Statement{Kind: govern.Change, Document: d})
}

// Sign makes the next statement about a guest's policy.
func (c *Cluster) Sign(name string, s govern.Statement) {
	people := c.people()
	p := Must(people.Policy(c.t.Context(), "acme/"+name))(c.t)
	s.Epoch, s.Policy, s.After, s.Expires = p.Epoch, p.ID, p.Last, time.Now().AddDate(0, 0, 1).Format(time.DateOnly)
	if s.Document == nil {
		s.Name = p.Name
	}
	c.govern(people, &s)
}

// Holders returns the names that hold a key version of a guest's policy.
func (c *Cluster) Holders(name string) (names []string) {
	people := c.people()
	p := Must(people.Policy(c.t.Context(), "acme/"+name))(c.t)
	read := &govern.Statement{
		Claviger: govern.Label, Kind: govern.Read, Cluster: c.nodes.Pins.ClusterID, Epoch: p.Epoch,
		Name: "acme", Expires: time.Now().UTC().Format(time.DateOnly),
	}
	text := Must(read.Marshal())(c.t)
	request := api.UsageRequest{Statement: string(text), Signature: governtest.Signatures(text, approver)[0], Policy: p.ID}
	for _, holder := range Must(people.Usage(c.t.Context(), request))(c.t).Holders {
		names = append(names, holder.Name)
	}
	return names
}

// Put writes a secret of a guest's policy. An empty value deletes it.
func (c *Cluster) Put(name, secret, value string) {
	people, lastDay := c.people(), time.Now().AddDate(0, 0, 1)
	p := Must(people.Policy(c.t.Context(), "acme/"+name))(c.t)
	var write api.SecretWrite
	if value == "" {
		write = Must(people.DraftDeletion(c.t.Context(), p.ID, secret, lastDay))(c.t)
	} else {
		write = Must(people.DraftSecret(c.t.Context(), p.ID, secret, api.SecretBytes, []byte(value), lastDay))(c.t)
	}
	write.Signatures = governtest.Signatures([]byte(write.Statement), approver)
	Must(people.WriteSecret(c.t.Context(), write))(c.t)
}

// Stop makes the cluster unreachable.
func (c *Cluster) Stop() {
	if err := c.nodes.Close(); err != nil {
		c.t.Fatal(err)
	}
}

// Recover stops the node, and recovers the cluster from its disk. The cluster then has a new epoch and a new CA.
func (c *Cluster) Recover() {
	if err := c.nodes.Close(); err != nil {
		c.t.Fatal(err)
	}
	c.nodes = Must(simcluster.Restart(context.Background(), c.nodes.World, c.disks, slots, c.nodes.Memory(), quiet))(c.t)
}

// Lose runs a function in a new epoch, and then recovers the cluster from the previous epoch, so the function's changes are lost.
// The policies are then open, but unconfirmed.
func (c *Cluster) Lose(lost func()) {
	c.LoseAndClose(lost)
	c.signLists(approver.Reopen)
}

// Confirm confirms all policies after a loss, but not their registers.
func (c *Cluster) Confirm() { c.signLists(approver.Confirm) }

func (c *Cluster) signLists(list func(api.Policy) api.RepairRequest) {
	people := c.people()
	for _, id := range c.policies {
		Must(people.Repair(c.t.Context(), list(Must(people.Policy(c.t.Context(), id.String()))(c.t))))(c.t)
	}
}

// LoseAndClose is like Lose, but leaves the policies closed.
func (c *Cluster) LoseAndClose(lost func()) {
	old := c.t.TempDir()
	if err := errors.Join(c.nodes.Close(), os.CopyFS(old, os.DirFS(c.disks))); err != nil {
		c.t.Fatal(err)
	}
	c.nodes = Must(simcluster.Restart(context.Background(), c.nodes.World, c.disks, slots, c.nodes.Memory(), quiet))(c.t)
	lost()
	if err := c.nodes.Close(); err != nil {
		c.t.Fatal(err)
	}
	for _, name := range Must(fs.Glob(os.DirFS(old), "kds-*/*"))(c.t) {
		if _, err := os.Stat(filepath.Join(c.disks, name)); err == nil {
			continue
		}
		if err := os.Rename(filepath.Join(old, name), filepath.Join(c.disks, name)); err != nil {
			c.t.Fatal(err)
		}
	}
	c.nodes = Must(simcluster.RestartWithLoss(context.Background(), c.nodes.World, c.disks, slots, c.nodes.Memory(), quiet))(c.t)
}
