// Package startup takes a Go program from its embedded cluster file to a cluster that answers. It reads the host's settings, detects
// the platform, and waits for the nodes. The root package and enclave/app both start this way.
package startup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/vsock"
)

// Program describes the program that starts.
type Program struct {
	// Getenv reads the host's settings; see CleanSettings.
	Getenv func(name string) string
	Log    *slog.Logger
	// Build is what the simulator measures. Real hardware measures the program itself.
	Build SimulatedBuild

	// ErrConfig is the calling package's error for an invalid configuration. All such errors of this package wrap it.
	ErrConfig error
	// ClusterSource and MinEpochSource say, for messages, where the developer has set the cluster and its lowest epoch.
	ClusterSource, MinEpochSource string
}

// SimulatedBuild has the fields of sim.Image that a program can set. Production builds do not link that type.
type SimulatedBuild struct {
	Name, Version, Signer string
	Product, SVN          uint16
}

// OpenPlace detects the platform that the program runs on. The embedded cluster file decides whether that is the simulator.
// Collateral and the members' addresses are cached in dataDir, or in memory if it is empty. The caller closes the Place.
func (p *Program) OpenPlace(ctx context.Context, file *clusterfile.File, dataDir string) (*platform.Place, error) {
	manifest, err := file.ManifestOf()
	if err != nil {
		return nil, p.configError(p.ClusterSource, err)
	}
	if err := file.CheckMinimums(); err != nil {
		return nil, p.configError(p.ClusterSource, err)
	}
	var place *platform.Place
	machine, onFake := ctx.Value(fakeMachineKey{}).(platform.Options)
	if manifest.Root.Simulated && !onFake {
		place, err = p.openSimulator()
	} else {
		place, err = p.openHardware(machine, dataDir)
	}
	if err != nil {
		return nil, err
	}
	place.Log = p.Log
	place.Data = dataDir
	if err := p.joinCluster(place, file); err != nil {
		return nil, errors.Join(err, place.Close())
	}
	return place, nil
}

type fakeMachineKey struct{}

// OnFakeMachine lets a test start a program with its code for real hardware, on a fake of that hardware.
func OnFakeMachine(ctx context.Context, machine platform.Options) context.Context {
	return context.WithValue(ctx, fakeMachineKey{}, machine)
}

func (p *Program) openHardware(machine platform.Options, dataDir string) (*platform.Place, error) {
	// The variable for the CA holds the certificate and not a path, so that the host cannot make the program read one of its files.
	names := platform.SettingNames{URL: "CLAVIGER_PCCS", AMDURL: "CLAVIGER_AMD_URL", CA: "CLAVIGER_PCCS_CA"}
	collateral := &platform.Collateral{
		URL:      p.Getenv(names.URL),
		AMDURL:   p.Getenv(names.AMDURL),
		CA:       p.Getenv(names.CA),
		Names:    names,
		InMemory: dataDir == "",
	}
	if dataDir != "" {
		collateral.Dir = filepath.Join(dataDir, "collateral")
	}
	machine.Log = p.Log
	machine.Collateral = collateral
	return platform.Open(machine)
}

var errWorldMismatch = errors.New("the world file does not belong to the embedded cluster. " +
	"To pin your own 'claviger dev' in a program that seals, run 'claviger init seal .' in its folder. " +
	"For an app, take both files from the same 'claviger dev' directory")

// joinCluster gives the Place its cluster, and in a Nitro Enclave also the route to the nodes.
func (p *Program) joinCluster(place *platform.Place, file *clusterfile.File) error {
	err := place.Join(file)
	if errors.Is(err, platform.ErrOtherRoot) && place.Root.Simulated {
		return p.configError("CLAVIGER_SIM", errWorldMismatch)
	}
	if err != nil {
		return p.configError(p.ClusterSource, err)
	}
	ports, err := vsock.ParsePorts(p.Getenv("CLAVIGER_VSOCK"))
	if err != nil {
		return p.configError("CLAVIGER_VSOCK", err)
	}
	if err := ports.Route(place, nil); err != nil {
		return p.configError("CLAVIGER_VSOCK", err)
	}
	return nil
}

func (p *Program) configError(setting string, err error) error {
	return fmt.Errorf("%w: %s: %w", p.ErrConfig, setting, err)
}
