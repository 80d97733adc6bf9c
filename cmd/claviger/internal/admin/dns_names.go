package admin

import (
	"context"
	"errors"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// checkDNSNames refuses a plan with a new DNS name that the nodes would refuse. They refuse none to a policy that awaits its repair.
func (p *Plan) checkDNSNames(ctx context.Context, v *connect.View) error {
	if p.Document == nil {
		return nil
	}
	added := p.Document.Certificates.Beyond(p.InForce)
	recreates := p.Parsed.Kind == govern.Create && max(p.Parsed.Epoch, 1) < v.Now.Epoch
	if len(added) == 0 || recreates {
		return nil
	}
	if p.Current != nil {
		if standing, err := gate.StandingOf(ctx, v, p.Current.ID); err != nil || standing.Unconfirmed {
			return connect.Unreached(err)
		}
	}
	team, _, _ := govern.SplitName(p.Name)
	use, err := v.Client.Team(ctx, team)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) { // the operators may yet create the team
		return nil
	}
	if err != nil {
		return connect.Unreached(err)
	}
	if err := use.CheckNewDNSNames(p.Parsed.Policy, added); err != nil {
		return errorf(CodeRefused, "nothing was signed: %v", err)
	}
	return nil
}
