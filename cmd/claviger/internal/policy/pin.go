package policy

import (
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// PinOf returns the pin with which claviger.Open trusts this policy, from the cluster's current epoch and node policy on.
func PinOf(v *connect.View, p *api.Policy) (*clusterfile.File, error) {
	nodePolicy, err := v.Now.Policy(v.Manifest)
	if err != nil {
		return nil, err
	}
	pin := *v.Target.File
	pin.Policy = "POLICY:" + p.ID.String()
	pin.Require(p.Epoch, nodePolicy)
	return &pin, nil
}

// printPin prints the pin's file. That is JSON, with or without --json.
func printPin(s *cli.Streams, v *connect.View, p *api.Policy) error {
	pin, err := PinOf(v, p)
	if err != nil {
		return err
	}
	content, err := pin.Marshal()
	if err != nil {
		return err
	}
	_, err = s.Out.Write(content)
	return err
}
