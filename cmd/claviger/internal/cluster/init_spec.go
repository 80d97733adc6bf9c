package cluster

import (
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
)

// pinImage checks the node policy against --expected and --firmware, and records the pinned image in the plan. It returns
// copies of those files for the new cluster folder.
func (f *initFlags) pinImage(s *cli.Streams, plan *bootstrapPlan) (copies []files.New, err error) {
	if f.image.IsZero() {
		// If the operators have written every constraint themselves, those constraints are the pin.
		if !f.fromNodes && len(f.here) == 0 {
			plan.image.Constraints = plan.NodePolicy
		}
		return nil, nil
	}

	var world *sim.World
	if plan.World != "" {
		world, err = (&connect.Flags{Streams: s, Sim: plan.World}).World()
		if err != nil {
			return nil, err
		}
	}
	pins, err := f.image.Load(s, ".", world)
	if err != nil {
		return nil, err
	}
	for _, line := range plan.NodePolicy {
		if err := pins.Check(line); err != nil {
			return nil, fmt.Errorf(
				"a node does not run the expected code: %w\nCheck the machines with 'claviger cluster node', and the files of --expected and --firmware", err)
		}
	}

	sources := map[string]string{} // maps each file's name in the new folder to its original path; Renamed fills it
	plan.image = f.image.Renamed("", sources)
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		raw, err := s.ReadFile(sources[name], clusterspec.MaxImageFile)
		if err != nil {
			return nil, err
		}
		copies = append(copies, files.New{Name: name, Content: string(raw)})
	}
	return copies, nil
}
