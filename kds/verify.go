package kds

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

// Verify checks evidence for the handshake of a channel. The evidence must be genuine, and bound to the channel of ev.Binding.
// Verify uses the replicated collateral, or newer collateral that comes with the evidence. It changes nothing, and Release decides
// again by itself.
//
// Accepting needs no quorum. A refusal needs the newest state, as in a release, because older clients do not try another node after
// a refusal.
func (s *Service) Verify(ctx context.Context, ev api.Evidence) (*attest.Verified, error) {
	v, err := decideWithRetry(ctx, s, func() (*attest.Verified, error) { return s.verifyEvidence(ctx, ev) })
	return v, s.finishRequest("verify", err)
}

func (s *Service) verifyEvidence(ctx context.Context, ev api.Evidence) (*attest.Verified, error) {
	if _, _, err := s.checkedView(); err != nil {
		return nil, err
	}
	const mayBeKeyBound = true // a handshake grants nothing
	a, _, err := s.authenticate(ctx, &ev, mayBeKeyBound)
	if err != nil {
		return nil, err
	}
	return a.Verified(), nil
}

// ErrBinding means that the evidence is not bound to this channel.
var ErrBinding = errors.New("kds: the evidence is not bound to this channel")

// checkBinding refuses evidence whose report data differs from the given value, which the channel's handshake supplies. It always
// refuses a value of all zeros.
func checkBinding(claims attest.Claims, binding [64]byte) error {
	if err := checkReportData(claims, binding); err != nil {
		return err
	}
	if binding == [64]byte{} {
		return ErrBinding
	}
	return nil
}

// checkReportData refuses evidence that does not have the wanted report data. An AWS attestation document has report data only
// if its user_data is exactly 64 bytes long.
func checkReportData(claims attest.Claims, want [64]byte) error {
	switch {
	case claims.Nitro != nil && len(claims.Nitro.UserData) != len(want):
		return fmt.Errorf("%w: it has %d; put the report data there", attest.ErrUserData, len(claims.Nitro.UserData))
	case claims.ReportData != want:
		return ErrBinding
	}
	return nil
}
