package client

import (
	"context"
	"crypto"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
)

// Deploy signs code as the owner and deploys it under a sequence number. It returns the sequence number in force. After ErrStaleSequence,
// the next deployment must exceed that number. Owner and name must give Target.Project.
func (c *Client) Deploy(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64) (uint64, error) {
	d, err := c.DeployWith(ctx, owner, project, code, sequence, Settings{})
	return d.Sequence, err
}

// DeployWith is Deploy with settings. It returns ErrOutdated if the runtime does not know them.
func (c *Client) DeployWith(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings) (Deployed, error) {
	return c.deploy(ctx, owner, project, code, sequence, settings, nil)
}

// DeployAnew is for a deployment that DeployWith has refused with ErrElsewhere. The project begins at this host without data, although
// another host has some. Its functions get another project key, unless Adopt follows. The sequence number must exceed all earlier ones,
// or the host could deliver an earlier deployment afterwards.
func (c *Client) DeployAnew(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings) (Deployed, error) {
	return c.deploy(ctx, owner, project, code, sequence, settings, &wire.OrderMessage{Do: wire.OrderAnew})
}

func (c *Client) deploy(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings, anew *wire.OrderMessage) (Deployed, error) {
	d, err := SignDeploymentWith(owner, project, c.Target.Runtime, code, sequence, settings)
	if err != nil {
		return Deployed{}, wire.NotSent(err)
	}
	if id, _ := d.ProjectID(); id != c.Target.Project { // signing has checked owner and name
		return Deployed{}, wire.NotSent(fmt.Errorf("%w: the owner and name identify project %s, not %s", ErrConfig, id, c.Target.Project))
	}
	// The order to begin anew is never repeated, so it needs a fresh session; see order.
	runtime, err := c.currentRuntime(ctx, anew != nil)
	if err != nil {
		return Deployed{}, wire.NotSent(err)
	}
	m := wire.DeployMessage{Deployment: d, Code: code}
	if anew != nil {
		anew.Project, anew.After = project, sequence
		if m.Anew, err = signOrder(owner, c.Target.Runtime, runtime.session, *anew); err != nil {
			return Deployed{}, wire.NotSent(err)
		}
	}
	answer, err := c.exchange(ctx, "/v1/projects/"+c.Target.Project.String()+"/deployments", func(key []byte) (any, *mail.ReplyOpener, error) {
		sealed, opener, err := sealDeployment(key, m, runtime.revision)
		if err != nil {
			return nil, nil, err
		}
		return wire.DeployDocument{Request: sealed}, opener.reply, nil
	})
	if err != nil {
		return Deployed{}, err
	}
	deployed, err := deployedOf(answer)
	// Hosts without modules hash the gzip itself, before they read the settings.
	if refused, ok := errors.AsType[*CallError](err); ok && refused.Code == wire.CodeHashMismatch && engineapi.IsModule(code) {
		err = wire.Refuse(wire.CodeOutdated, "the function host does not support WebAssembly modules; ask its operator to update it")
	}
	return deployed, err
}
