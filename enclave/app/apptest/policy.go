package apptest

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// Policy is a policy in the site's cluster, with the test as its only approver. The builds that it currently allows can obtain
// the keys and read the data that are bound to it.
type Policy struct {
	site *Site
	name string
	id   api.ID
}

// team is the name of the team that owns all policies of a site.
const team = "apps"

// approver is the key that signs the statements of all policies.
var approver = governtest.New(1)

const statementLifetime = 24 * time.Hour

// Policy creates a policy that allows these builds of an app. The list may be empty. A build is a Config with its Version.
func (s *Site) Policy(builds ...app.Config) *Policy {
	s.t.Helper()
	s.policyCount++
	p := &Policy{site: s, name: fmt.Sprintf("%s/policy-%d", team, s.policyCount)}
	err := s.withClient(func(ctx context.Context, c *client.Client) error {
		if s.policyCount == 1 {
			if err := s.createTeam(ctx, c); err != nil {
				return err
			}
		}
		document, err := p.documentFor(builds)
		if err != nil {
			return err
		}
		p.id, err = submitAsApprover(ctx, c, &govern.Statement{
			Claviger: govern.Label,
			Kind:     govern.Create,
			Cluster:  s.kds.Pins.ClusterID,
			Document: document,
		})
		return err
	})
	if err != nil {
		s.t.Fatalf("creating a policy: %v", err)
	}
	return p
}

// Constraint returns the value for app.Config.Policy. It stays the same when the allowed builds change.
func (p *Policy) Constraint() string { return "POLICY:" + p.id.String() }

// Allow changes the policy so that it allows exactly these builds. It revokes all others.
func (p *Policy) Allow(builds ...app.Config) {
	p.site.t.Helper()
	document, err := p.documentFor(builds)
	if err != nil {
		p.site.t.Fatalf("changing policy %s: %v", p.name, err)
	}
	err = p.submitNextStatement(func(st *govern.Statement, _ *api.Policy) {
		st.Kind = govern.Change
		st.Document = document
	})
	if err != nil {
		p.site.t.Fatalf("changing policy %s: %v", p.name, err)
	}
}

// Rotate gives the policy's keys a new version.
func (p *Policy) Rotate() {
	p.site.t.Helper()
	err := p.submitNextStatement(func(st *govern.Statement, current *api.Policy) {
		st.Kind = govern.RotateKeys
		st.Name = current.Name
		st.Counter = current.Counter + 1
	})
	if err != nil {
		p.site.t.Fatalf("rotating the keys of policy %s: %v", p.name, err)
	}
}

// Retire retires all key versions except the newest, unless the inventory shows that an app still needs one of them. It then changes
// nothing, and its error names the holders. That check is for tests only: a real cluster retires a version whatever needs it.
func (p *Policy) Retire() error {
	holders, err := p.listHolders()
	if err != nil {
		return err
	}
	current, err := p.read()
	if err != nil {
		return err
	}
	var needs []string
	for _, h := range holders {
		if h.Kind != api.HolderBackup && h.Counter > current.Retired && h.Counter < current.Counter {
			needs = append(needs, fmt.Sprintf("%s:%s (version %d)", h.Kind, h.Name, h.Counter))
		}
	}
	if len(needs) > 0 {
		return fmt.Errorf("the keys are still needed by %s", strings.Join(needs, ", "))
	}
	return p.retireUnsafe(&current)
}

// retireUnsafe disables all key versions except the newest, if they are not disabled yet, and retires them.
func (p *Policy) retireUnsafe(current *api.Policy) error {
	last := current.Counter - 1
	if last > max(current.Disabled, current.Retired) {
		p.Disable()
	}
	return p.submitNextStatement(func(st *govern.Statement, _ *api.Policy) {
		st.Kind = govern.RetireKeys
		st.Name = current.Name
		st.Counter = last
		st.LoseDataUnsafe = true
	})
}

func (p *Policy) read() (current api.Policy, err error) {
	err = p.site.withClient(func(ctx context.Context, c *client.Client) error {
		current, err = c.Policy(ctx, p.id.String())
		return err
	})
	return current, err
}

// Disable makes the cluster refuse all key versions except the newest, until Enable is called.
func (p *Policy) Disable() {
	p.site.t.Helper()
	err := p.submitNextStatement(func(st *govern.Statement, current *api.Policy) {
		st.Kind = govern.DisableKeys
		st.Name = current.Name
		st.Counter = current.Counter - 1
	})
	if err != nil {
		p.site.t.Fatalf("disabling keys of policy %s: %v", p.name, err)
	}
}

// Enable undoes Disable.
func (p *Policy) Enable() {
	p.site.t.Helper()
	err := p.submitNextStatement(func(st *govern.Statement, current *api.Policy) {
		st.Kind = govern.EnableKeys
		st.Name = current.Name
	})
	if err != nil {
		p.site.t.Fatalf("enabling keys of policy %s: %v", p.name, err)
	}
}

// listHolders returns the workloads that hold keys of the policy. The approver signs the request for this list.
func (p *Policy) listHolders() (holders []api.PolicyHolder, err error) {
	err = p.site.withClient(func(ctx context.Context, c *client.Client) error {
		cluster, err := c.Cluster(ctx)
		if err != nil {
			return err
		}
		st := &govern.Statement{
			Claviger: govern.Label,
			Kind:     govern.Read,
			Cluster:  cluster.ClusterID,
			Epoch:    cluster.Epoch,
			Name:     team,
			Expires:  p.site.world.Now().UTC().Format(time.DateOnly),
		}
		text, err := st.Marshal()
		if err != nil {
			return err
		}
		signature := governtest.Signatures(text, approver)[0]
		usage, err := c.Usage(ctx, api.UsageRequest{Statement: string(text), Signature: signature, Policy: p.id})
		holders = usage.Holders
		return err
	})
	return holders, err
}

// acceptOffers acts as the approver, and accepts each key that a build has offered to the policy in a handover.
func (p *Policy) acceptOffers() error {
	holders, err := p.listHolders()
	if err != nil {
		return err
	}
	for _, h := range holders {
		if h.Offer == nil {
			continue
		}
		err := p.submitNextStatement(func(st *govern.Statement, current *api.Policy) {
			st.Kind = govern.SettleHandover
			st.Name = current.Name
			st.Handover = &govern.Handover{
				TEE:  h.Build.TEE,
				Code: h.Offer.Code,
				Keys: []govern.OfferedKey{{Name: h.Name, Offer: h.Offer.ID, Replaces: h.Offer.Replaces}},
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// submitNextStatement signs the policy's next statement as the approver, and submits it. fill receives the policy's current
// state, and sets the fields that depend on the kind of statement.
func (p *Policy) submitNextStatement(fill func(st *govern.Statement, current *api.Policy)) error {
	return p.site.withClient(func(ctx context.Context, c *client.Client) error {
		current, err := c.Policy(ctx, p.id.String())
		if err != nil {
			return err
		}
		st := &govern.Statement{
			Claviger: govern.Label,
			Cluster:  current.ClusterID,
			Epoch:    current.Epoch,
			Policy:   current.ID,
			After:    current.Last,
			Expires:  p.site.world.Now().UTC().Add(statementLifetime).Format(time.DateOnly),
		}
		fill(st, &current)
		_, err = submitAsApprover(ctx, c, st)
		return err
	})
}

// Inherit acts as the operators, and authorises the policy to inherit the data of a build that has run without
// app.Config.Policy. The build performs the handover at its next start, if the policy allows that build. From now on, the
// approver accepts the offered keys whenever an app starts.
func (p *Policy) Inherit(build app.Config) {
	p.site.t.Helper()
	p.site.inheritingPolicies = append(p.site.inheritingPolicies, p)
	err := p.site.withClient(func(ctx context.Context, c *client.Client) error {
		return p.site.submitAsOperator(ctx, c, func(api.Cluster) api.AdminBody {
			return &api.RegistersConfirmation{Constraint: imageOf(build).Constraint(), Name: app.HeirRegister + build.Name, Accept: p.id}
		})
	})
	if err != nil {
		p.site.t.Fatalf("handing data to policy %s: %v", p.name, err)
	}
}

// imageOf returns the simulated image of a build.
func imageOf(build app.Config) sim.Image {
	image := sim.App(build.Name)
	image.Version = cmp.Or(build.Version, image.Version)
	return image
}

func (p *Policy) documentFor(builds []app.Config) (*govern.Document, error) {
	d := &govern.Document{Policy: p.name, Approvers: govern.Approvers{Threshold: 1, Keys: []string{approver.Text()}}}
	for _, b := range builds {
		code := imageOf(b).MREnclave()
		d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}})
	}
	return d.Normal()
}

func (s *Site) createTeam(ctx context.Context, c *client.Client) error {
	return s.submitAsOperator(ctx, c, func(api.Cluster) api.AdminBody {
		return &api.Team{Name: team, Keys: [][]byte{approver.Wire()}, Policies: 1000}
	})
}

// ExpelNodes changes the node policy to allow only another build, so that apps no longer trust the running nodes. Operators do
// that after they find a flaw in the nodes' code.
func (s *Site) ExpelNodes() {
	s.t.Helper()
	err := s.withClient(func(ctx context.Context, c *client.Client) error {
		return s.submitAsOperator(ctx, c, func(current api.Cluster) api.AdminBody {
			return &api.NodePolicyChange{Parent: current.NodePolicy, Constraints: []string{sim.App("mended").Constraint()}}
		})
	})
	if err != nil {
		s.t.Fatalf("changing the node policy: %v", err)
	}
}

// allowAWS acts as the operator, and makes the cluster accept evidence from AWS. Later calls do nothing.
func (s *Site) allowAWS() {
	s.t.Helper()
	if s.allowsAWS {
		return
	}
	err := s.withClient(func(ctx context.Context, c *client.Client) error {
		return s.submitAsOperator(ctx, c, func(api.Cluster) api.AdminBody { return &api.AWSSwitch{Allow: true} })
	})
	if err != nil {
		s.t.Fatalf("allowing AWS: %v", err)
	}
	s.allowsAWS = true
}

// submitAsOperator signs an admin statement with the operator's key, and submits it.
func (s *Site) submitAsOperator(ctx context.Context, c *client.Client, makeBody func(current api.Cluster) api.AdminBody) error {
	for {
		err := s.submitWithNextSequence(ctx, c, makeBody)
		// A follower reports its own state, which may still lack the previous statement.
		problem, refused := errors.AsType[*api.Problem](err)
		if !refused || problem.Stage != "sequence" || ctx.Err() != nil {
			return err
		}
	}
}

func (s *Site) submitWithNextSequence(ctx context.Context, c *client.Client, makeBody func(current api.Cluster) api.AdminBody) error {
	current, err := c.Cluster(ctx)
	if err != nil {
		return err
	}
	raw, err := api.NewAdmin(current.ClusterID, current.Epoch, current.AdminSequence+1, makeBody(current))
	if err != nil {
		return err
	}
	_, err = c.Operate(ctx, api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, s.kds.Operator)})
	return err
}

// submitAsApprover signs a statement with the approver's key, submits it, and returns the id of its policy.
func submitAsApprover(ctx context.Context, c *client.Client, st *govern.Statement) (api.ID, error) {
	text, err := st.Marshal()
	if err != nil {
		return api.ID{}, err
	}
	reply, err := c.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, approver)})
	if err != nil {
		return reply.Policy, err
	}
	if !reply.Done {
		return reply.Policy, fmt.Errorf("%d signatures are missing", reply.Missing)
	}
	return reply.Policy, nil
}

// withClient calls work with a new client of the cluster, and with a context that ends after waitLimit.
func (s *Site) withClient(work func(context.Context, *client.Client) error) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), waitLimit)
	defer cancel()
	c, err := s.kds.Client(nil)
	if err != nil {
		return err
	}
	defer c.Close()
	return work(ctx, c)
}
