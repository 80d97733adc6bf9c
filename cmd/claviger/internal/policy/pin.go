package policy

import (
	"context"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/minimums"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// PinOf returns the pin with which claviger.Open trusts this policy, from the cluster's current epoch and node policy on.
func PinOf(ctx context.Context, s *cli.Streams, v *connect.View, p *api.Policy) (*clusterfile.File, error) {
	pin, err := minimums.CurrentFile(ctx, s, v)
	if err != nil {
		return nil, err
	}
	pin.Policy = "POLICY:" + p.ID.String()
	return pin, nil
}

func printPin(ctx context.Context, s *cli.Streams, v *connect.View, p *api.Policy, sealOffline time.Duration) error {
	pin, err := PinOf(ctx, s, v, p)
	if err != nil {
		return err
	}
	if sealOffline > 0 {
		pin.SealOffline = sealOffline.String()
	}
	return minimums.PrintFile(s, pin)
}
