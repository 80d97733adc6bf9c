package admin

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/client"
)

// connection holds attested clients, which several requests can share.
type connection struct {
	*connect.View
	members *connect.Members
	asking  chan struct{} // a lock for members
}

func newConnection(v *connect.View) *connection {
	return &connection{View: v, members: v.Members(), asking: make(chan struct{}, 1)}
}

// askMembers is connect.Members.Ask for all members, and is safe for concurrent use.
func (c *connection) askMembers(ctx context.Context, ask func(ctx context.Context, i int, c *client.Client) error) []error {
	c.asking <- struct{}{} // the holder's context has a timeout too
	defer func() { <-c.asking }()
	return c.members.Ask(ctx, c.Now.Members, ask)
}

// shareConnection makes all requests use one connection, until release is called. No request may run during either call.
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
		r.shared.members.Close()
		view.Client.Close()
		r.shared = nil
	}, nil
}

// OnOneConnection returns a reader with r's key and signatures, whose requests share a connection until release is called.
// Other requests may use r meanwhile.
func (r *Reader) OnOneConnection(ctx context.Context) (_ *Reader, release func(), err error) {
	connected := &Reader{Streams: r.Streams, Cluster: r.Cluster, Key: r.Key, origin: r}
	release, err = connected.shareConnection(ctx)
	return connected, release, err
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
		defer c.members.Close()
		return use(ctx, c)
	})
}

func (r *Reader) withView(ctx context.Context, use func(context.Context, *connect.View) error) error {
	return r.withConnection(ctx, func(ctx context.Context, c *connection) error { return use(ctx, c.View) })
}
