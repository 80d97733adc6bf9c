package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
)

// Reader fetches information that only team members and approvers may see. It authenticates with a signed read statement,
// which the user has to sign once per day and team.
type Reader struct {
	Streams *cli.Streams // used to ask the user for a signature
	Cluster connect.Flags
	Key     string // the file of the user's SSH key

	shared *connection // if set, all requests use it instead of attesting the cluster again
	origin *Reader     // if set, it keeps the signatures

	signing sync.Mutex        // guards signed, and ensures that the user gets only one prompt at a time
	signed  map[string][]byte // cached signatures, by the text of the statement
}

// Session returns a read statement for a team that is valid today, and its signature.
func (r *Reader) Session(ctx context.Context, team string) (statement string, signature []byte, err error) {
	if r.Key == "" {
		return "", nil, cli.Usagef("--key is missing: specify your SSH key; only team members and approvers can list policies, secrets and their use. 'claviger policy show' needs no key")
	}
	var c api.Cluster
	var now time.Time
	err = r.withView(ctx, func(_ context.Context, v *connect.View) error {
		c = v.Now
		now = v.Target.Now()
		return nil
	})
	if err != nil {
		return "", nil, err
	}
	st := &govern.Statement{
		Claviger: govern.Label,
		Kind:     govern.Read,
		Cluster:  c.ClusterID,
		Epoch:    c.Epoch,
		Name:     team,
		Expires:  now.UTC().Format(time.DateOnly),
	}
	text, err := st.Marshal()
	if err != nil {
		return "", nil, err
	}
	signature, err = cmp.Or(r.origin, r).signOnce(ctx, text)
	return string(text), signature, err
}

// canReadKeyTwice reports whether there is a key that can sign a read request and then a statement. A pipe can be read only once.
func (r *Reader) canReadKeyTwice() bool {
	info, err := os.Stat(r.Key)
	return err == nil && info.Mode().IsRegular()
}

func (r *Reader) signOnce(ctx context.Context, text []byte) ([]byte, error) {
	r.signing.Lock()
	defer r.signing.Unlock()
	if cached := r.signed[string(text)]; cached != nil {
		return cached, nil
	}
	signature, err := gate.SignRead(ctx, r.Streams, r.Key, text)
	if err != nil {
		return nil, err
	}
	if r.signed == nil {
		r.signed = map[string][]byte{}
	}
	r.signed[string(text)] = signature
	return signature, nil
}

// List returns the policies of a team.
func (r *Reader) List(ctx context.Context, team string) ([]api.PolicyLine, error) {
	list := []api.PolicyLine{}
	statement, signature, err := r.Session(ctx, team)
	if err != nil {
		return list, err
	}
	err = r.withView(ctx, func(ctx context.Context, v *connect.View) error {
		req := api.ListRequest{Statement: statement, Signature: signature}
		for {
			page, err := v.Client.Policies(ctx, req)
			if err != nil {
				return err
			}
			list = append(list, page.Policies...)
			if page.After == "" {
				return nil
			}
			req.After = page.After
		}
	})
	return list, err
}

// Secrets describes the secrets of a policy.
func (r *Reader) Secrets(ctx context.Context, p *api.Policy) (secrets []api.SecretInfo, err error) {
	team, _, _ := govern.SplitName(p.Name)
	request := api.SecretListRequest{Constraint: "POLICY:" + p.ID.String()}
	request.Statement, request.Signature, err = r.Session(ctx, team)
	if err != nil {
		return nil, err
	}
	err = r.withView(ctx, func(ctx context.Context, v *connect.View) error {
		list, err := v.Client.Secrets(ctx, request)
		secrets = list.Secrets
		return connect.Unreached(err)
	})
	return secrets, err
}

// clusterUsage is the usage of a policy, merged from the cluster members that answered.
type clusterUsage struct {
	*api.Usage
	missing []string // the slots of the members that did not answer; each may have seen other workloads
}

// Usage asks every member which workloads use a policy, and merges the answers. If d is not nil, the members also evaluate
// those workloads against d.
func (r *Reader) Usage(ctx context.Context, p *api.Policy, d *govern.Document) (all *clusterUsage, err error) {
	team, _, _ := govern.SplitName(p.Name)
	req := api.UsageRequest{Policy: p.ID}
	req.Statement, req.Signature, err = r.Session(ctx, team)
	if err != nil {
		return nil, err
	}
	if d != nil {
		req.Document, err = json.Marshal(d)
		if err != nil {
			return nil, err
		}
	}

	err = r.withConnection(ctx, func(ctx context.Context, c *connection) (err error) {
		answers := make([]api.Usage, len(c.Now.Members))
		errs := c.askMembers(ctx, func(ctx context.Context, i int, member *client.Client) (err error) {
			answers[i], err = member.Usage(ctx, req)
			return err
		})
		all, err = mergeAnswers(c.Now.Members, answers, errs)
		if all == nil {
			return connect.Unreached(err)
		}
		if err != nil && !r.Cluster.Streams.JSON {
			r.Cluster.Streams.Notice("the result lacks one node's data: " + err.Error())
		}
		return nil
	})
	return all, err
}

// mergeAnswers merges the answers of all members. If some fail, it returns the last failure together with the merged answers
// of the others. If all fail, the usage is nil.
func mergeAnswers(members []api.Member, answers []api.Usage, errs []error) (*clusterUsage, error) {
	var failed error
	all := &clusterUsage{}
	for i, m := range members {
		if err := errs[i]; err != nil {
			all.missing = append(all.missing, m.Slot)
			failed = fmt.Errorf("%s: %w", m.Slot, err)
			continue
		}
		all.Usage = mergeUsage(all.Usage, &answers[i])
	}
	if all.Usage == nil {
		return nil, failed
	}
	return all, failed
}

// LookUpUsage fetches a policy by name or id, and returns it with its Usage.
func (r *Reader) LookUpUsage(ctx context.Context, which string, d *govern.Document) (*api.Policy, *clusterUsage, error) {
	if r.Key == "" {
		return nil, nil, cli.Usagef("--key is missing: specify your SSH key; only approvers of the policy can see this")
	}
	var p api.Policy
	err := r.withView(ctx, func(ctx context.Context, v *connect.View) (err error) {
		p, err = v.Client.Policy(ctx, which)
		return connect.Unreached(err)
	})
	if err != nil {
		return nil, nil, err
	}
	u, err := r.Usage(ctx, &p, d)
	return &p, u, err
}

// Find fetches a policy by name or id. It returns nil if the cluster has no such policy.
func Find(ctx context.Context, v *connect.View, which string) (*api.Policy, error) {
	p, err := v.Client.Policy(ctx, which)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return nil, nil
	}
	if err != nil {
		return nil, connect.Unreached(err)
	}
	return &p, nil
}

// Inspect fetches a policy by name or id, and verifies as much of its history as the cluster still stores.
func Inspect(ctx context.Context, v *connect.View, which string) (api.Policy, []govern.Event, error) {
	p, err := v.Client.Policy(ctx, which)
	if err != nil {
		return p, nil, err
	}
	events, err := govern.Trace(&p)
	if errors.Is(err, govern.ErrStatement) { // Client.Policy has accepted the statements, and it ignores only what is unknown
		return p, nil, fmt.Errorf("%s has a statement that this release cannot show in full; update claviger: %w", p.Name, err)
	}
	return p, events, err
}

// RegisterReader adds the cluster's flags and --key to cmd, and binds them to r.
func RegisterReader(r *Reader, s *cli.Streams, cmd *cobra.Command) {
	r.Streams = s
	r.Cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&r.Key, "key", "", "`file` of your SSH key; you must be an approver of the policy")
}
