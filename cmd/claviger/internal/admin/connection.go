package admin

import (
	"context"
	"errors"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// connection holds attested clients, which several requests can share.
type connection struct {
	*connect.View
	members map[string]*client.Client // by address
	silent  map[string]error          // the members that have timed out, and are not waited for again
}

func newConnection(v *connect.View) *connection {
	return &connection{View: v, members: map[string]*client.Client{}, silent: map[string]error{}}
}

func (c *connection) closeMembers() {
	for _, member := range c.members {
		member.Close()
	}
}

// shareConnection makes all requests use one connection, until release is called. The reader is then not safe for concurrent use.
func (r *Reader) shareConnection(ctx context.Context) (release func(), err error) {
	var view connect.View
	err = r.Cluster.WithCompliantMember(ctx, func(_ context.Context, v *connect.View) (err error) {
		view = *v
		view.Client, err = v.Ask(v.Client.NodePolicy(), v.Target.File.Endpoints...) // WithCompliantMember closes its own client
		return err
	})
	if err != nil {
		return nil, err
	}
	r.shared = newConnection(&view)
	return func() {
		r.shared.closeMembers()
		view.Client.Close()
		r.shared = nil
	}, nil
}

// withConnection calls use with a connection to the cluster, and with a context that ends after the cluster's timeout.
func (r *Reader) withConnection(ctx context.Context, use func(context.Context, *connection) error) error {
	if r.shared != nil {
		ctx, cancel := context.WithTimeout(ctx, r.Cluster.Timeout)
		defer cancel()
		return use(ctx, r.shared)
	}
	return r.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		c := newConnection(v)
		defer c.closeMembers()
		return use(ctx, c)
	})
}

func (r *Reader) withView(ctx context.Context, use func(context.Context, *connect.View) error) error {
	return r.withConnection(ctx, func(ctx context.Context, c *connection) error { return use(ctx, c.View) })
}

func (c *connection) askMemberForUsage(ctx context.Context, address string, req api.UsageRequest) (api.Usage, error) {
	if err := c.silent[address]; err != nil {
		return api.Usage{}, err
	}
	if c.members[address] == nil {
		const anyNodePolicyVersion = 0
		member, err := c.Ask(anyNodePolicyVersion, address)
		if err != nil {
			return api.Usage{}, err
		}
		c.members[address] = member
	}
	ctx, cancel := context.WithTimeout(ctx, connect.LeaderPatience)
	defer cancel()
	usage, err := c.members[address].Usage(ctx, req)
	if errors.Is(err, context.DeadlineExceeded) {
		c.silent[address] = err
	}
	return usage, err
}
