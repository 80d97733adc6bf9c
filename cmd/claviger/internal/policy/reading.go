package policy

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Reader asks for what is shown to those only who have to do with a policy. They sign that they want to read, once a day for each team.
type Reader struct {
	Streams *cli.Streams // to ask for a signature
	Cluster connect.Flags
	Key     string

	signing sync.Mutex        // one question to the person at a time
	signed  map[string][]byte // signatures by statement
}

func (r *Reader) register(s *cli.Streams, cmd *cobra.Command) {
	r.Streams = s
	r.Cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&r.Key, "key", "", "`file` of your SSH key; you must be an approver of the policy")
}

// Session returns a statement and its signature that are good for today.
func (r *Reader) Session(ctx context.Context, team string) (statement string, signature []byte, err error) {
	if r.Key == "" {
		return "", nil, cli.Usagef("--key is missing: specify your SSH key; policies are visible only to team members and approvers")
	}
	var c api.Cluster
	if err := r.Cluster.Believe(ctx, func(_ context.Context, v *connect.View) error { c = v.Now; return nil }); err != nil {
		return "", nil, err
	}
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Read, Cluster: c.ClusterID, Epoch: c.Epoch, Name: team,
		Expires: r.Cluster.Now().UTC().Format(time.DateOnly)}).Marshal()
	if err != nil {
		return "", nil, err
	}
	r.signing.Lock()
	defer r.signing.Unlock()
	if signature = r.signed[string(text)]; signature == nil {
		if signature, err = Sign(ctx, r.Streams, r.Key, text); err != nil {
			return "", nil, err
		}
		if r.signed == nil {
			r.signed = map[string][]byte{}
		}
		r.signed[string(text)] = signature
	}
	return string(text), signature, nil
}

// List returns the policies of a team.
func (r *Reader) List(ctx context.Context, team string) ([]api.PolicyLine, error) {
	list := []api.PolicyLine{}
	statement, signature, err := r.Session(ctx, team)
	if err != nil {
		return list, err
	}
	return list, r.Cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		for after := ""; ; {
			part, err := v.Client.Policies(ctx, api.ListRequest{Statement: statement, Signature: signature, After: after})
			if err != nil {
				return err
			}
			list = append(list, part.Policies...)
			if after = part.After; after == "" {
				return nil
			}
		}
	})
}

// seenUsage is what the members that have answered know of a policy's users.
type seenUsage struct {
	*api.Usage
	missing []string // slots of members that have not: each has seen users of its own
}

// Usage asks every member who uses a policy, and what a document would change, and puts together what they have seen.
func (r *Reader) Usage(ctx context.Context, p *api.Policy, d *govern.Document) (all *seenUsage, err error) {
	team, _, _ := govern.SplitName(p.Name)
	req := api.UsageRequest{Policy: p.ID}
	if req.Statement, req.Signature, err = r.Session(ctx, team); err != nil {
		return nil, err
	}
	if d != nil {
		if req.Document, err = json.Marshal(d); err != nil {
			return nil, err
		}
	}
	err = r.Cluster.Believe(ctx, func(ctx context.Context, v *connect.View) (err error) {
		all, err = askAll(v.Now.Members, func(m api.Member) (api.Usage, error) { return usageOf(ctx, v, m.APIAddr, req) })
		if all == nil {
			return connect.Unreached(err)
		}
		if err != nil && !r.Cluster.Streams.JSON {
			fmt.Fprintf(r.Cluster.Streams.Err, "the result lacks one node's data: %s\n", cli.Plain(err.Error()))
		}
		return nil
	})
	return all, err
}

// askAll puts together what members answer. The error is that of the last one who did not; nil and an error are for nobody who did.
func askAll(members []api.Member, ask func(api.Member) (api.Usage, error)) (*seenUsage, error) {
	var failed error
	all := &seenUsage{}
	for _, m := range members {
		u, err := ask(m)
		if err != nil {
			all.missing, failed = append(all.missing, m.Slot), fmt.Errorf("%s: %w", m.Slot, err)
			continue
		}
		all.Usage = together(all.Usage, &u)
	}
	if all.Usage == nil {
		return nil, failed
	}
	return all, failed
}

// usageOf is usage, of a policy that is looked up.
func (r *Reader) usageOf(ctx context.Context, which string, d *govern.Document) (*api.Policy, *seenUsage, error) {
	if r.Key == "" {
		return nil, nil, cli.Usagef("--key is missing: specify your SSH key; only approvers of the policy can see this")
	}
	var p api.Policy
	err := r.Cluster.Believe(ctx, func(ctx context.Context, v *connect.View) (err error) {
		p, err = v.Client.Policy(ctx, which)
		return connect.Unreached(err)
	})
	if err != nil {
		return nil, nil, err
	}
	u, err := r.Usage(ctx, &p, d)
	return &p, u, err
}
