package functions

import (
	"cmp"
	"context"
	"crypto"
	"net/http"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/kds/api"
)

// Client is [client.Client], which documents its fields and methods. A new program that only calls functions imports that package, and links no engine.
type Client struct {
	Endpoint string
	HTTP     *http.Client
	Target   Target
	Once     bool
	AskKey   func(context.Context) (api.PublicKeyReply, error)

	opened *client.Client // from Open, or nil
	own    client.Client
}

func clientOf(c *client.Client) *Client {
	return &Client{Endpoint: c.Endpoint, HTTP: c.HTTP, Target: targetOf(c.Target), Once: c.Once, AskKey: c.AskKey, opened: c}
}

// twin has the fields as they are now, and all that earlier calls have learned.
func (c *Client) twin() *client.Client {
	t := cmp.Or(c.opened, &c.own).Share()
	t.Endpoint, t.HTTP, t.Target, t.Once, t.AskKey = c.Endpoint, c.HTTP, c.Target.twin(), c.Once, c.AskKey
	return t
}

// Call is [client.Client.Call].
func (c *Client) Call(ctx context.Context, function string, args []byte) (Result, error) {
	return resultOf(c.twin().Call(ctx, function, args))
}

// Start is [client.Client.Start].
func (c *Client) Start(ctx context.Context, function string, args []byte) (Invocation, error) {
	id, err := c.twin().Start(ctx, function, args)
	return Invocation(id), errorOf(err)
}

// Result is [client.Client.Result].
func (c *Client) Result(ctx context.Context, id Invocation) (Result, error) {
	return resultOf(c.twin().Result(ctx, client.Invocation(id)))
}

// Deploy is [client.Client.Deploy].
func (c *Client) Deploy(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64) (uint64, error) {
	d, err := c.DeployWith(ctx, owner, project, code, sequence, Settings{})
	return d.Sequence, err
}

// DeployWith is [client.Client.DeployWith].
func (c *Client) DeployWith(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings) (Deployed, error) {
	return deployedOf(c.twin().DeployWith(ctx, owner, project, code, sequence, settings.twin()))
}

// DeployAnew is [client.Client.DeployAnew].
func (c *Client) DeployAnew(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings) (Deployed, error) {
	return deployedOf(c.twin().DeployAnew(ctx, owner, project, code, sequence, settings.twin()))
}

// Projects is [client.Client.Projects].
func (c *Client) Projects(ctx context.Context, owner crypto.Signer) (Projects, error) {
	list, err := c.twin().Projects(ctx, owner)
	return projectsOf(list), errorOf(err)
}

// Delete is [client.Client.Delete].
func (c *Client) Delete(ctx context.Context, owner crypto.Signer, project string) (Deleted, error) {
	d, err := c.twin().Delete(ctx, owner, project)
	return Deleted(d), errorOf(err)
}

// OwnerLog is [client.Client.OwnerLog].
func (c *Client) OwnerLog(ctx context.Context, owner crypto.Signer, project string, after uint64) ([]LogEntry, error) {
	entries, err := c.twin().OwnerLog(ctx, owner, project, after)
	return convertAll(entries, logEntryOf), errorOf(err)
}

// Adopt is [client.Client.Adopt].
func (c *Client) Adopt(ctx context.Context, owner crypto.Signer, project string, key []byte) error {
	return errorOf(c.twin().Adopt(ctx, owner, project, key))
}

// History is [client.Client.History].
func (c *Client) History(ctx context.Context, owner crypto.Signer, project string) ([]byte, error) {
	history, err := c.twin().History(ctx, owner, project)
	return history, errorOf(err)
}

// Inherit is [client.Client.Inherit].
func (c *Client) Inherit(ctx context.Context, owner crypto.Signer, project string, history []byte) error {
	return errorOf(c.twin().Inherit(ctx, owner, project, history))
}

// ExportState is [client.Client.ExportState].
func (c *Client) ExportState() ([]byte, error) { return c.twin().ExportState() }

// ImportState is [client.Client.ImportState].
func (c *Client) ImportState(saved []byte) error { return c.twin().ImportState(saved) }

// AcceptOlderStateUnsafe is [client.Client.AcceptOlderStateUnsafe].
func (c *Client) AcceptOlderStateUnsafe() { c.twin().AcceptOlderStateUnsafe() }

// Project is [client.Project].
type Project struct{ Client *Client }

// Open is [client.Open].
func Open(ctx context.Context, o Options) (*Project, error) {
	p, err := client.Open(ctx, client.Options(o))
	if err != nil {
		return nil, err
	}
	return &Project{clientOf(p.Client)}, nil
}

// Call is [client.Project.Call].
func (p *Project) Call(ctx context.Context, function string, args []any, result any) error {
	return errorOf((&client.Project{Client: p.Client.twin()}).Call(ctx, function, args, result))
}

// KeyRequest is [client.KeyRequest].
func KeyRequest(runtime string) api.PublicKeyRequest { return client.KeyRequest(runtime) }

// CallOpener is [client.CallOpener].
type CallOpener struct{ twin client.CallOpener }

// SealCall is [client.SealCall].
func SealCall(t Target, session Session, function string, args []byte) (sealed []byte, reply *CallOpener, err error) {
	sealed, opener, err := client.SealCall(t.twin(), client.Session(session), function, args)
	if err != nil {
		return nil, nil, err
	}
	return sealed, &CallOpener{*opener}, nil
}

// OpenReply is [client.CallOpener.OpenReply].
func (o *CallOpener) OpenReply(sealed []byte) (Result, error) {
	return resultOf(o.twin.OpenReply(sealed))
}

// DeployOpener is [client.DeployOpener].
type DeployOpener struct{ twin client.DeployOpener }

// SealDeployment is [client.SealDeployment].
func SealDeployment(runtimeKey []byte, d Deployment, code []byte) (sealed []byte, reply *DeployOpener, err error) {
	sealed, opener, err := client.SealDeployment(runtimeKey, d.twin(), code)
	if err != nil {
		return nil, nil, err
	}
	return sealed, &DeployOpener{*opener}, nil
}

// OpenReply is [client.DeployOpener.OpenReply].
func (o *DeployOpener) OpenReply(sealed []byte) (sequence uint64, err error) {
	d, err := o.Open(sealed)
	return d.Sequence, err
}

// Open is [client.DeployOpener.Open].
func (o *DeployOpener) Open(sealed []byte) (Deployed, error) { return deployedOf(o.twin.Open(sealed)) }
