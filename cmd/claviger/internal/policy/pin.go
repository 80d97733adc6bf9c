package policy

import (
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/kds/api"
)

// PinOf returns the pin with which claviger.Open trusts this policy, in the cluster's current epoch and later ones.
func PinOf(v *connect.View, p *api.Policy) *sealing.Pin {
	return &sealing.Pin{File: *v.Target.File, Policy: "POLICY:" + p.ID.String(), MinEpoch: p.Epoch}
}

// printPin prints the pin's file. That is JSON, with or without --json.
func printPin(s *cli.Streams, v *connect.View, p *api.Policy) error {
	content, err := PinOf(v, p).Marshal()
	if err != nil {
		return err
	}
	_, err = s.Out.Write(content)
	return err
}
