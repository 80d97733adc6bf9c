package daemon

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/startcheck"
)

// OpenPlace opens the TEE platform of a daemon for real hardware. The caller closes the result. The arguments configFile and
// simBinary appear only in error messages. The latter is the binary to use on a machine without a TEE.
func OpenPlace(configFile string, machine platform.Options, simBinary string) (*platform.Place, error) {
	if err := startcheck.Daemon(); err != nil {
		return nil, err
	}
	place, err := platform.Open(machine)
	if _, missing := errors.AsType[*platform.MissingError](err); missing {
		return nil, fmt.Errorf("%w; on a machine without a TEE use %s", err, simBinary)
	}
	if errors.Is(err, ErrConfig) {
		return nil, cli.Usagef("%s: %w", configFile, err)
	}
	return place, err
}
