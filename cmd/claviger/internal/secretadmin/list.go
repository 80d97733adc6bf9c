package secretadmin

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// ListSecrets returns the metadata of the named policy's secrets, and the policy's current document.
func ListSecrets(ctx context.Context, f *admin.Reader, name string) (list api.SecretList, d *govern.Document, err error) {
	team, _, valid := govern.SplitName(name)
	if !valid {
		return list, nil, cli.Usagef("specify the policy as TEAM/POLICY, as in acme/shop")
	}
	if f.Key == "" {
		return list, nil, cli.Usagef("--key is missing: only writers and approvers of %s see its secrets' names; add --key %s",
			name, connect.ApproverOfDev(&f.Cluster, name))
	}
	return List(ctx, f, team, name)
}

// List returns the metadata of the secrets of a team's policy, and the policy's current document.
func List(ctx context.Context, f *admin.Reader, team, nameOrID string) (list api.SecretList, d *govern.Document, err error) {
	statement, signature, err := f.Session(ctx, team)
	if err != nil {
		return list, nil, err
	}
	err = f.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		var p *api.Policy
		p, d, err = currentPolicy(ctx, v, nameOrID)
		if err != nil {
			return err
		}
		list, err = v.Client.Secrets(ctx, api.SecretListRequest{Constraint: "POLICY:" + p.ID.String(), Statement: statement, Signature: signature})
		return connect.Unreached(err)
	})
	return list, d, err
}

// Overview describes the secrets of a policy for the console. It never contains their values.
type Overview struct {
	List    []api.SecretInfo `json:"list"` // in Writers, each fingerprint is followed by the key's name, if it has one
	Warning string           `json:"warning,omitempty"`
}

// OverviewOf fetches the overview of the policy with the given name, which has the form TEAM/POLICY.
func OverviewOf(ctx context.Context, r *admin.Reader, name string) (*Overview, error) {
	list, d, err := ListSecrets(ctx, r, name)
	if err != nil {
		return nil, err
	}
	return overviewOfList(name, list, d), nil
}

// OverviewOfPolicy is like OverviewOf, but asks for a policy by its id, because another one may have taken its name.
func OverviewOfPolicy(ctx context.Context, r *admin.Reader, p *api.Policy) (*Overview, error) {
	team, _, _ := govern.SplitName(p.Name)
	list, d, err := List(ctx, r, team, p.ID.String())
	if err != nil {
		return nil, err
	}
	return overviewOfList(p.Name, list, d), nil
}

func overviewOfList(name string, list api.SecretList, d *govern.Document) *Overview {
	o := &Overview{List: append([]api.SecretInfo{}, list.Secrets...)} // never nil, so that it is encoded as a JSON array
	for _, info := range o.List {
		for i, fingerprint := range info.Writers {
			info.Writers[i] = SignerText(d, fingerprint) // info is a copy, but shares Writers with o.List
		}
	}
	if list.Unconfirmed {
		o.Warning = UnconfirmedText(name)
	}
	return o
}

// UnconfirmedText explains that a policy's secrets await confirmation after a recovery.
func UnconfirmedText(policyName string) string {
	return "A recovery has lost entries, so later writes and deletions may be missing. Older secrets wait for the approvers and writers.\n" +
		"Each runs 'claviger repair " + policyName + "' with their --key and --cluster, which also lists the lost writes that their journals record."
}
