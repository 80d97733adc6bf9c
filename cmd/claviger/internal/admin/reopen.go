package admin

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Reopen lets a policy release keys again, as it is, after a recovery has closed it.
func Reopen(which string) Change {
	return func(ctx context.Context, s *Session, v *connect.View) (*Draft, error) {
		p, events, err := Inspect(ctx, v, which)
		if err != nil {
			return nil, err
		}
		standing, err := gate.StandingOf(ctx, v, p.ID)
		if err != nil {
			return nil, err
		}
		if !standing.Closed {
			return nil, alreadySo(govern.Reopen, &p, events, "the policy is not closed")
		}
		return s.draftReopening(v, &p, events)
	}
}

func (s *Session) draftReopening(v *connect.View, p *api.Policy, events []govern.Event) (*Draft, error) {
	st, err := s.following(v, govern.Reopen, p)
	if err != nil {
		return nil, err
	}
	st.Name = p.Name
	return &Draft{Statement: st, Says: gate.ExplainStep(st, govern.InForce(events))}, nil
}
