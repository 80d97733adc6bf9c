package adminapi

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/audittrail"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
)

type statusReply struct {
	ClusterID api.ID `json:"cluster_id"`
	Name      string `json:"name"`
	Simulated bool   `json:"simulated"`
	Epoch     uint64 `json:"epoch"`
	Level     uint64 `json:"level"`
	Signer    string `json:"signer,omitempty"`
	ReadOnly  bool   `json:"read_only"`
	withWarnings
}

func (r *request) getStatus(ctx context.Context) (reply, error) {
	return r.srv.readStatus(ctx, &r.cluster)
}

func (srv *server) readStatus(ctx context.Context, cluster *connect.Flags) (out *statusReply, err error) {
	err = cluster.WithCompliantMember(ctx, func(_ context.Context, v *connect.View) error {
		out = &statusReply{
			ClusterID: v.Now.ClusterID,
			Name:      v.Manifest.Name,
			Simulated: v.Manifest.Root.Simulated,
			Epoch:     v.Now.Epoch,
			Level:     v.Now.Level,
			Signer:    srv.signer,
			ReadOnly:  srv.readOnly,
		}
		return nil
	})
	return out, err
}

type teamReply struct {
	Name        string   `json:"name"`
	Members     []string `json:"members,omitzero"` // nil if the node does not report them, like the next two fields
	Policies    *uint64  `json:"policies,omitempty"`
	Created     *uint64  `json:"created,omitempty"`
	SecretQuota uint64   `json:"secret_quota"`
	SecretBytes uint64   `json:"secret_bytes"`
	Domains     []string `json:"domains"`
	withWarnings
}

func (r *request) getTeam(ctx context.Context) (reply, error) {
	var team api.TeamUse
	err := r.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		team, err = v.Client.Team(ctx, r.team)
		return err
	})
	if err != nil {
		return nil, err
	}
	return newTeamReply(team), nil
}

func newTeamReply(team api.TeamUse) *teamReply {
	return &teamReply{
		Name:        team.Rights.Name,
		SecretQuota: team.Rights.SecretQuota,
		SecretBytes: team.Used,
		Domains:     append([]string{}, team.Rights.Domains...),
		Members:     append([]string{}, team.Members...),
		Policies:    team.Policies,
		Created:     &team.Created,
	}
}

type policyListReply struct {
	Policies []admin.ListedPolicy `json:"policies"`
	withWarnings
}

func (r *request) listPolicies(ctx context.Context) (reply, error) {
	list, err := new(admin.Lister).List(ctx, r.newReader(), r.team)
	out := &policyListReply{Policies: list}
	for _, p := range list {
		if p.Unconfirmed {
			out.addWarnings(gate.Warning{Code: gate.WarnUnconfirmed, Text: admin.UnconfirmedCaution(p.Name)})
		}
	}
	return out, err
}

type policyReply struct {
	*admin.Life
	Last     api.ID             `json:"last"`
	Versions []admin.KeyVersion `json:"versions"`
	withWarnings
}

func (r *request) getPolicy(ctx context.Context) (reply, error) {
	out := &policyReply{}
	err := r.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		p, events, err := admin.Inspect(ctx, v, r.nameOrID())
		if err != nil {
			return err
		}
		out.Last = p.Last
		out.Versions = admin.VersionsOf(&p, events, &api.Usage{})
		out.Life, err = admin.LifeOf(ctx, v, &p, events)
		if err == nil && out.Unconfirmed {
			out.addWarnings(gate.Warning{Code: gate.WarnUnconfirmed, Text: admin.UnconfirmedCaution(p.Name)})
		}
		return err
	})
	return out, err
}

type auditReply struct {
	audittrail.Page
	withWarnings
}

func (r *request) readAudit(ctx context.Context) (reply, error) {
	out := &auditReply{}
	err := r.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		trail := audittrail.Trail{Client: v.Client, Policy: r.nameOrID(), Now: v.Target.Now, Session: r.newReader().Session}
		out.Page, err = trail.Read(ctx, r.cursor)
		return err
	})
	return out, err
}
