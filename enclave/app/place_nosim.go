//go:build ego || nosim

package app

import (
	"fmt"

	"github.com/claviger/claviger/internal/platform"
)

func openSimulatedPlace(*Config) (*platform.Place, error) {
	return nil, fmt.Errorf(
		"%w: Cluster: the embedded file describes a simulated cluster, but this program was built without the simulator (tag ego or nosim): embed the file of your real cluster",
		ErrConfig)
}
