package kds

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// Bindings lists the ids of the constraints that have rollback registers. An id is a hash, so it reveals nothing unless the
// reader can guess the constraint.
func (s *Service) Bindings(ctx context.Context, req api.BindingsRequest) (api.BindingList, error) {
	if err := s.store.Read(ctx); err != nil {
		return api.BindingList{}, s.finishRequest("bindings", err)
	}
	if _, _, err := s.liveView(); err != nil {
		return api.BindingList{}, s.finishRequest("bindings", err)
	}
	return s.machine.Bindings(req.After), s.finishRequest("bindings", nil)
}

// Team returns the members and rights of a team. It needs no authentication.
func (s *Service) Team(ctx context.Context, name string) (api.TeamUse, error) {
	use, err := s.findTeam(ctx, name)
	return use, s.finishRequest("team", err)
}

func (s *Service) findTeam(ctx context.Context, name string) (api.TeamUse, error) {
	if err := s.store.Read(ctx); err != nil {
		return api.TeamUse{}, err
	}
	if _, _, err := s.liveView(); err != nil {
		return api.TeamUse{}, err
	}
	use, known := s.machine.TeamUse(name)
	if !known {
		return api.TeamUse{}, api.NewProblem(api.CodeNotFound,
			fmt.Sprintf("this cluster has no team %.40q; the operators make one with 'claviger cluster team'", name))
	}
	use.DNSNames, use.DNSLocked = s.machine.DNSNames(name)
	return use, nil
}
