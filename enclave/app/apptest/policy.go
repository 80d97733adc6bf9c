package apptest

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// Policy is one that people change: keys and data that are bound to it belong to the builds that it lets in. Its one approver is
// the test.
type Policy struct {
	site *Site
	name string
	id   api.ID
}

// team has all policies of a site, and approver signs for them.
const team = "apps"

var approver = governtest.New(1)

// openTime is how long a change may be signed.
const openTime = 24 * time.Hour

// Policy creates a policy that lets these builds of an app in, which there may be none of yet. A build is a Config with its Version.
func (s *Site) Policy(builds ...app.Config) *Policy {
	s.t.Helper()
	s.policies++
	p := &Policy{site: s, name: fmt.Sprintf("%s/policy-%d", team, s.policies)}
	err := s.asked(func(ctx context.Context, c *client.Client) error {
		if s.policies == 1 {
			if err := s.found(ctx, c); err != nil {
				return err
			}
		}
		d, err := p.document(builds)
		if err != nil {
			return err
		}
		p.id, err = carry(ctx, c, &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: s.kds.Pins.ClusterID, Document: d})
		return err
	})
	if err != nil {
		s.t.Fatalf("creating a policy: %v", err)
	}
	return p
}

// Constraint is what app.Config.Policy names. It stays the same, whoever is let in.
func (p *Policy) Constraint() string { return "POLICY:" + p.id.String() }

// Allow lets these builds in from now on, and shuts all others out.
func (p *Policy) Allow(builds ...app.Config) {
	p.site.t.Helper()
	d, err := p.document(builds)
	if err == nil {
		err = p.follow(func(st *govern.Statement, _ *api.Policy) { st.Kind, st.Document = govern.Change, d })
	}
	if err != nil {
		p.site.t.Fatalf("changing policy %s: %v", p.name, err)
	}
}

// Rotate gives the policy's keys a new version.
func (p *Policy) Rotate() {
	p.site.t.Helper()
	if err := p.follow(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Counter = govern.RotateKeys, now.Name, now.Counter+1
	}); err != nil {
		p.site.t.Fatalf("rotating the keys of policy %s: %v", p.name, err)
	}
}

// Retire ends all versions of the keys but the newest. The cluster refuses that while an app still needs one of them.
func (p *Policy) Retire() error {
	return p.follow(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Counter = govern.RetireKeys, now.Name, now.Counter-1
	})
}

// Disable refuses all versions of the keys but the newest, until Enable.
func (p *Policy) Disable() {
	p.site.t.Helper()
	if err := p.follow(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Counter = govern.DisableKeys, now.Name, now.Counter-1
	}); err != nil {
		p.site.t.Fatalf("disabling keys of policy %s: %v", p.name, err)
	}
}

// Enable gives the disabled versions back.
func (p *Policy) Enable() {
	p.site.t.Helper()
	if err := p.follow(func(st *govern.Statement, now *api.Policy) { st.Kind, st.Name = govern.EnableKeys, now.Name }); err != nil {
		p.site.t.Fatalf("enabling keys of policy %s: %v", p.name, err)
	}
}

// holders returns the inventory.
func (p *Policy) holders() (list []api.PolicyHolder, err error) {
	err = p.site.asked(func(ctx context.Context, c *client.Client) error {
		now, err := c.Cluster(ctx)
		if err != nil {
			return err
		}
		text, err := (&govern.Statement{
			Claviger: govern.Label, Kind: govern.Read, Cluster: now.ClusterID, Epoch: now.Epoch, Name: team, Expires: p.site.world.Now().UTC().Format(time.DateOnly),
		}).Marshal()
		if err != nil {
			return err
		}
		usage, err := c.Usage(ctx, api.UsageRequest{Statement: string(text), Signature: governtest.Signatures(text, approver)[0], Policy: p.id})
		list = usage.Holders
		return err
	})
	return list, err
}

// acceptOffers has the approver sign for each key that a build has offered.
func (p *Policy) acceptOffers() error {
	holders, err := p.holders()
	for _, h := range holders {
		if h.Offer != nil && err == nil {
			err = p.follow(func(st *govern.Statement, now *api.Policy) {
				st.Kind, st.Name = govern.SettleHandover, now.Name
				st.Handover = &govern.Handover{TEE: h.Build.TEE, Code: h.Offer.Code, Keys: []govern.OfferedKey{{Name: h.Name, Offer: h.Offer.ID, Replaces: h.Offer.Replaces}}}
			})
		}
	}
	return err
}

// follow has the approver sign the policy's next statement.
func (p *Policy) follow(fill func(*govern.Statement, *api.Policy)) error {
	return p.site.asked(func(ctx context.Context, c *client.Client) error {
		now, err := c.Policy(ctx, p.id.String())
		if err != nil {
			return err
		}
		st := &govern.Statement{
			Claviger: govern.Label, Cluster: now.ClusterID, Epoch: now.Epoch, Policy: now.ID, After: now.Last,
			Expires: p.site.world.Now().UTC().Add(openTime).Format(time.DateOnly),
		}
		fill(st, &now)
		_, err = carry(ctx, c, st)
		return err
	})
}

// Inherit has the operators hand the data of a build without app.Config.Policy to the policy. The build does it when it starts again, if the
// policy lets it in. The approver accepts the keys that it offers, whenever an app starts.
func (p *Policy) Inherit(build app.Config) {
	p.site.t.Helper()
	p.site.heirs = append(p.site.heirs, p)
	err := p.site.asked(func(ctx context.Context, c *client.Client) error {
		return p.site.operate(ctx, c, func(api.Cluster) api.AdminBody {
			return &api.RegistersConfirmation{Constraint: imageOf(build).Constraint(), Name: app.HeirRegister + build.Name, Accept: p.id}
		})
	})
	if err != nil {
		p.site.t.Fatalf("handing data to policy %s: %v", p.name, err)
	}
}

// imageOf is what a build runs as.
func imageOf(build app.Config) sim.Image {
	image := sim.App(build.Name)
	image.Version = cmp.Or(build.Version, image.Version)
	return image
}

func (p *Policy) document(builds []app.Config) (*govern.Document, error) {
	d := &govern.Document{Policy: p.name, Approvers: govern.Approvers{Threshold: 1, Keys: []string{approver.Text()}}}
	for _, b := range builds {
		code := imageOf(b).MREnclave()
		d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}})
	}
	return d.Normal()
}

// found has the operator of the cluster let the team have policies.
func (s *Site) found(ctx context.Context, c *client.Client) error {
	return s.operate(ctx, c, func(api.Cluster) api.AdminBody {
		return &api.Team{Name: team, Keys: [][]byte{approver.Wire()}, Policies: 1000}
	})
}

// ExpelNodes has the operators name other code as that of the cluster's nodes, as when a fault was found in it. Apps believe no node
// from then on.
func (s *Site) ExpelNodes() {
	s.t.Helper()
	err := s.asked(func(ctx context.Context, c *client.Client) error {
		return s.operate(ctx, c, func(now api.Cluster) api.AdminBody {
			return &api.NodePolicyChange{Parent: now.NodePolicy, Constraints: []string{sim.App("mended").Constraint()}}
		})
	})
	if err != nil {
		s.t.Fatalf("changing the node policy: %v", err)
	}
}

// operate has a statement of the cluster's operator carried out.
func (s *Site) operate(ctx context.Context, c *client.Client, make func(now api.Cluster) api.AdminBody) error {
	now, err := c.Cluster(ctx)
	if err != nil {
		return err
	}
	raw, err := api.NewAdmin(now.ClusterID, now.Epoch, now.AdminSequence+1, make(now))
	if err != nil {
		return err
	}
	_, err = c.Operate(ctx, api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, s.kds.Operator)})
	return err
}

// carry signs a statement and has it carried out.
func carry(ctx context.Context, c *client.Client, st *govern.Statement) (api.ID, error) {
	text, err := st.Marshal()
	if err != nil {
		return api.ID{}, err
	}
	reply, err := c.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, approver)})
	if err == nil && !reply.Done {
		err = fmt.Errorf("%d signatures are missing", reply.Missing)
	}
	return reply.Policy, err
}

// asked does something with a client of the cluster.
func (s *Site) asked(work func(context.Context, *client.Client) error) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	c, err := s.kds.Client(nil)
	if err != nil {
		return err
	}
	defer c.Close()
	return work(ctx, c)
}
