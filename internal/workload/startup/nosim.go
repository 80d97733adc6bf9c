//go:build ego || nosim

package startup

import (
	"errors"

	"github.com/claviger/claviger/internal/platform"
)

var errNoSimulator = errors.New("the embedded file describes a simulated cluster, but this program was built without the simulator " +
	"(tag ego or nosim): embed the file of your real cluster")

func (p *Program) openSimulator() (*platform.Place, error) {
	return nil, p.configError(p.ClusterSource, errNoSimulator)
}
