package kds

import (
	"context"
	"errors"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

// Verify checks that evidence is genuine and of the channel that ev.Binding
// belongs to, with the replicated collateral or a newer one that comes with
// it. It changes nothing; to accept it needs no quorum, and a refusal counts as
// for a release: older clients ask no other node after it. It is for the
// handshake of a channel. Release decides again by itself.
func (s *Service) Verify(ctx context.Context, ev api.Evidence) (*attest.Verified, error) {
	v, err := settle(ctx, s, func() (*attest.Verified, error) { return s.verify(ctx, ev) })
	return v, s.finish("verify", err)
}

func (s *Service) verify(ctx context.Context, ev api.Evidence) (*attest.Verified, error) {
	if _, _, err := s.cluster(); err != nil {
		return nil, err
	}
	a, err := s.judge.Assess(ctx, ev.Quote, ev.Collateral, evidence.ForChannel)
	if err != nil {
		return nil, err
	}
	if err := checkBound(a.Verified().Claims(), &ev); err != nil {
		return nil, err
	}
	return a.Verified(), nil
}

// ErrBinding refuses evidence of another channel.
var ErrBinding = errors.New("kds: the evidence is not of this channel")

// checkBound is checkBinding where evidence may be bound to a TLS key instead. Whoever
// calls it heeds KeyBound: see condition.fresh.
func checkBound(claims attest.Claims, ev *api.Evidence) error {
	if ev.KeyBound() {
		return checkBinding(claims, ev.KeyBinding)
	}
	return checkBinding(claims, ev.Binding)
}

// checkBinding refuses evidence made for anything but this channel. A zero
// binding is no channel.
func checkBinding(claims attest.Claims, binding [64]byte) error {
	if binding == [64]byte{} || claims.ReportData != binding {
		return ErrBinding
	}
	return nil
}
