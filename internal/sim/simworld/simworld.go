// Package simworld connects the daemons and the command line to the simulator: which simulated machine a process runs
// on, which image it is, and how it produces evidence. Nothing here protects anything; production binaries do not link it.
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
	// World is the file that all processes of one simulation share; 'claviger sim init' makes it.
	World string `yaml:"world"`
	// Machine names the simulated machine that this process runs on. Its sealing key and platform identity follow the name.
	Machine string `yaml:"machine"`
	// Image is the version of the daemon's image; empty means 1. Another version has another measurement, as another build would.
	Image string `yaml:"image"`
	// Kind is the TEE that the daemon runs in: sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro. Empty means tdx for a node and sgx for a
	// function host. All but sgx and nitro are VMs: 'claviger sim firmware' changes their measurements, and Image stands for their kernel.
	Kind string `yaml:"kind"`
	// OutOfDateTCB gives the machine a platform that has missed updates, to see it refused.
	OutOfDateTCB bool `yaml:"out_of_date_tcb"`
	// Clock is a file with the offset of this host's clock in seconds, such as -86400, read anew whenever the time is asked for:
	// to see what a host that sets its clock can do. Empty, or a file that is missing or holds no number: the system's clock.
	Clock string `yaml:"clock"`
	// NoCollateral names a file. While it exists, this machine does not reach the source of collateral.
	NoCollateral string `yaml:"no_collateral"`
	// QuoteTime is how long the machine takes for a quote, one at a time: 1s is what a TDX guest needs. Empty or 0: no time.
	QuoteTime time.Duration `yaml:"quote_time"`
}

// maxQuoteTime is how long Linux waits for a quote.
const maxQuoteTime = 30 * time.Second

// ErrConfig says that the sim section cannot place a process; the text says which key and what to write.
var ErrConfig = errors.New("sim configuration")

// The images of the simulated daemons in version 1. Their measurements are hashes of these fields, so a constraint that names
// one holds for every process of it and for nothing else.
var (
	NodeImage    = sim.Image{Kind: enclave.TDX, Name: "clavigerd", Signer: "claviger", ProdID: 1, SVN: 1, Version: "1"}
	RuntimeImage = sim.Image{Kind: enclave.SGX, Name: "claviger-fn", Signer: "claviger", ProdID: 2, SVN: 1, Version: "1"}
)

// Start runs a daemon's image, in the version that the configuration names, on the machine that it names. Paths are relative to dir.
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
	// Clock is the host's clock. The simulated Intel keeps its own time, as Intel does.
	Clock func() time.Time

	noCollateral string // see Config
}

// Open opens the world file, relative to dir, and the machine.
func (c *Config) Open(dir string) (*Place, error) {
	if c.World == "" || c.Machine == "" {
		return nil, fmt.Errorf("%w: the keys sim.world and sim.machine are needed; run 'claviger sim init' for an example", ErrConfig)
	}
	if err := checkKind(c.Kind); err != nil {
		return nil, fmt.Errorf("%w: sim.kind %w", ErrConfig, err)
	}
	world, err := sim.OpenWorld(below(dir, c.World))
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
		place.Clock = hostClock(below(dir, c.Clock), world.Now)
	}
	if c.NoCollateral != "" {
		place.noCollateral = below(dir, c.NoCollateral)
	}
	return place, nil
}

// checkKind accepts the kinds that the simulator plays, and "" for the default.
func checkKind(kind string) error {
	if kind != "" && (sim.Image{Kind: enclave.Kind(kind)}).Constraint() == "" {
		return fmt.Errorf("is %.40q; write sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro", kind)
	}
	return nil
}

func below(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

type source = func(ctx context.Context, quote []byte) (*attest.Collateral, error)

// reached is a source of collateral as this machine reaches it.
func (p *Place) reached(fetch source) source {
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

// At returns a place on a machine of a world that is already open.
func At(world *sim.World, machine string, outOfDate bool) (*Place, error) {
	var options []sim.MachineOption
	if outOfDate {
		options = append(options, sim.OutOfDateTCB())
	}
	m, err := world.Machine(machine, options...)
	if err != nil {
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
		TEE: tee, Root: p.World.Root(), Collateral: p.reached(p.World.Collateral), Early: p.reached(p.World.EarlyCollateral), Clock: p.Clock,
		Warning: "simulated: machine " + p.Machine.Name() + " protects nothing",
	}, nil
}

// Attest returns a producer of channel evidence for a simulated enclave: its quote, and the collateral for it as the
// host would fetch it from Intel.
func Attest(world *sim.World, tee enclave.TEE) func(context.Context, [64]byte) (ratls.Evidence, error) {
	return ratls.Attester(tee.Quote, world.Collateral)
}
