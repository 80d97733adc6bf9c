// Package simworld connects the daemons and the command line to the simulator. It determines which simulated machine a process runs on,
// which image it runs, and how it produces evidence. Nothing here provides any security, and production binaries do not link it.
package simworld

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
)

// Config is the sim section of a configuration file.
type Config struct {
	// World is the file that all processes of one simulation share. 'claviger sim init' creates it.
	World string `yaml:"world"`
	// Machine names the simulated machine that this process runs on. The name determines its sealing key and platform identity.
	Machine string `yaml:"machine"`
	// Image is the version of the daemon's image. Empty means 1. Each version has a different measurement, like a different build.
	Image string `yaml:"image"`
	// Kind is the TEE that the daemon runs in: sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro. Empty means tdx for a node, and sgx
	// for a function host. All kinds except sgx and nitro are VMs. For those, Image stands for the kernel, and 'claviger sim firmware'
	// changes the measurement of the firmware.
	Kind string `yaml:"kind"`
	// OutOfDateTCB simulates a platform that has missed security updates, to show how it is refused.
	OutOfDateTCB bool `yaml:"out_of_date_tcb"`
	// Clock names a file that holds the offset of this host's clock in seconds, such as -86400. It simulates a host that manipulates its
	// clock. The file is read every time the clock is read. If Clock is empty, or the file is missing or holds no number, the system's
	// clock is used.
	Clock string `yaml:"clock"`
	// NoCollateral names a file. While that file exists, this machine cannot reach the source of collateral.
	NoCollateral string `yaml:"no_collateral"`
	// QuoteTime is how long the machine needs for each quote. It produces one quote at a time. A real TDX guest needs about 1s. Zero means no
	// delay.
	QuoteTime time.Duration `yaml:"quote_time"`
}

// maxQuoteTime is how long Linux waits for a quote.
const maxQuoteTime = 30 * time.Second

// ErrConfig means that the sim section is invalid. The message names the key and says what to write.
var ErrConfig = errors.New("sim configuration")

// The images of the simulated daemons, in version 1. An image's measurement is a hash of these fields. So a constraint that names it matches
// every process that runs this image, and no other.
var (
	NodeImage    = sim.Image{Kind: enclave.TDX, Name: "clavigerd", Signer: "claviger", ProdID: 1, SVN: 1, Version: "1"}
	RuntimeImage = sim.Image{Kind: enclave.SGX, Name: "claviger-fn", Signer: "claviger", ProdID: 2, SVN: 1, Version: "1"}
)

// Start launches a daemon's image on the configured machine, in the configured version. Paths in c are relative to dir.
func (c *Config) Start(dir string, image sim.Image) (*platform.Place, error) {
	place, err := c.Open(dir)
	if err != nil {
		return nil, err
	}
	if c.Image != "" {
		image.Version = c.Image
	}
	image.Kind = cmp.Or(enclave.Kind(c.Kind), image.Kind)
	p, err := place.Launch(image)
	if errors.Is(err, sim.ErrImage) {
		err = fmt.Errorf("%w: sim.image: %w", ErrConfig, err)
	}
	return p, err
}

// Place is a simulated machine in its world.
type Place struct {
	World   *sim.World
	Machine *sim.Machine
	// Clock is the host's clock. The simulated Intel has its own clock, which the host cannot set.
	Clock func() time.Time

	noCollateral string // see Config.NoCollateral
}

// Open opens the configured world file and machine. Paths in c are relative to dir.
func (c *Config) Open(dir string) (*Place, error) {
	if c.World == "" || c.Machine == "" {
		return nil, fmt.Errorf("%w: the keys sim.world and sim.machine are needed; run 'claviger sim init' for an example", ErrConfig)
	}
	if err := checkKind(c.Kind); err != nil {
		return nil, fmt.Errorf("%w: sim.kind %w", ErrConfig, err)
	}
	world, err := sim.OpenWorld(resolvePath(dir, c.World))
	if err != nil {
		return nil, err
	}
	place, err := At(world, c.Machine, c.OutOfDateTCB)
	if err != nil {
		return nil, err
	}
	if c.QuoteTime < 0 || c.QuoteTime > maxQuoteTime {
		return nil, fmt.Errorf("%w: sim.quote_time is %v; use a duration up to %v, such as 1s", ErrConfig, c.QuoteTime, maxQuoteTime)
	}
	place.Machine.SetQuoteTime(c.QuoteTime)
	if c.Clock != "" {
		place.Clock = hostClock(resolvePath(dir, c.Clock), world.Now)
	}
	if c.NoCollateral != "" {
		place.noCollateral = resolvePath(dir, c.NoCollateral)
	}
	return place, nil
}

// checkKind accepts the kinds of TEE that the simulator supports, and "" for the default.
func checkKind(kind string) error {
	// An image of an unknown kind has no constraint.
	if kind != "" && (sim.Image{Kind: enclave.Kind(kind)}).Constraint() == "" {
		return fmt.Errorf("is %.40q; write sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro", kind)
	}
	return nil
}

// resolvePath interprets a relative path as relative to dir.
func resolvePath(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

type collateralSource = func(ctx context.Context, quote []byte) (*attest.Collateral, error)

// withOutageFile wraps a source of collateral so that it fails while the file Config.NoCollateral exists.
func (p *Place) withOutageFile(fetch collateralSource) collateralSource {
	if p.noCollateral == "" {
		return fetch
	}
	return func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		if _, err := os.Stat(p.noCollateral); err == nil {
			return nil, fmt.Errorf("the simulated collateral service is unavailable while %s exists", p.noCollateral)
		}
		return fetch(ctx, quote)
	}
}

// At returns the Place for a machine of a world that is already open.
func At(world *sim.World, machine string, outOfDate bool) (*Place, error) {
	var options []sim.MachineOption
	if outOfDate {
		options = append(options, sim.OutOfDateTCB())
	}
	m, err := world.Machine(machine, options...)
	if err != nil {
		return nil, err
	}
	if err := reportPCRs(m, os.Getenv(pcrsVariable)); err != nil {
		return nil, err
	}
	return &Place{World: world, Machine: m, Clock: world.Now}, nil
}

// Launch runs an image on the machine.
func (p *Place) Launch(image sim.Image) (*platform.Place, error) {
	tee, err := p.Machine.Launch(image)
	if err != nil {
		return nil, err
	}
	return &platform.Place{
		TEE:        tee,
		Root:       p.World.Root(),
		Collateral: p.withOutageFile(p.World.Collateral),
		Early:      p.withOutageFile(p.World.EarlyCollateral),
		Clock:      p.Clock,
		Warning:    "simulated: machine " + p.Machine.Name() + " protects nothing",
	}, nil
}

// Attest returns a function that produces the evidence for an attested channel of a simulated enclave. The evidence is its quote, and the
// collateral that the host would fetch from Intel.
func Attest(world *sim.World, tee enclave.TEE) func(context.Context, [64]byte) (ratls.Evidence, error) {
	return ratls.Attester(tee.Quote, world.Collateral)
}
