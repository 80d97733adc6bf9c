package kds

import (
	"context"

	"github.com/claviger/claviger/kds/api"
)

// Bindings lists the constraints that have registers, by their ids. An id tells nothing to somebody who cannot guess the constraint.
func (s *Service) Bindings(ctx context.Context, req api.BindingsRequest) (api.BindingList, error) {
	err := s.store.Read(ctx)
	if err == nil {
		_, _, err = s.live()
	}
	if err != nil {
		return api.BindingList{}, s.finish("bindings", err)
	}
	return s.machine.Bindings(req.After), s.finish("bindings", nil)
}
