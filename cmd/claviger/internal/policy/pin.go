package policy

import (
	"context"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/minimums"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func printPin(ctx context.Context, s *cli.Streams, v *connect.View, p *api.Policy, sealOffline time.Duration) error {
	pin, err := minimums.PinOf(ctx, s, v, p)
	if err != nil {
		return err
	}
	if sealOffline > 0 {
		pin.SealOffline = sealOffline.String()
	}
	return minimums.PrintFile(s, pin)
}
