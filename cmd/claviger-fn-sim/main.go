// Command claviger-fn-sim is the function runtime on the simulator. It differs from claviger-fn only in the machine and the
// root of trust. It provides no security.
package main

import (
	"context"
	"io"
	"log/slog"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simworld"
)

// config is a function host's configuration, with a section that describes the simulated machine.
type config struct {
	fnd.Config `yaml:",inline"`
	Sim        simworld.Config `yaml:"sim"`

	dir string // the directory of the configuration file
}

func (c *config) Resolve(dir string) error {
	c.dir = dir
	return c.Config.Resolve(dir)
}

func main() { cli.Main(run) }

func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	var managed fnd.SetupFlags
	cmd := daemon.Command(s, "claviger-fn-sim CONFIG", "Run a function host on the simulator",
		"Runs functions on a simulated machine, with keys from the cluster in the configuration's cluster file.\n\n"+
			"With --setup, it reads the same environment variables as clavigerd-sim. Its image is claviger-fn, and the default kind is sgx.",
		"  claviger sim init tour\n  claviger-fn-sim tour/fn.yaml",
		func(ctx context.Context, file string) error {
			if managed.Setup {
				return fnd.Setup(ctx, s, file, managed.Management, newOpener(s, file))
			}
			return start(ctx, s, file)
		},
		func(s *cli.Streams, file string) error { return check(s, file) })
	managed.Register(cmd.Flags())
	return cli.Run(ctx, cmd, s, args)
}

func check(s *cli.Streams, file string) error {
	return daemon.Check(s, file, func(c *config) daemon.Log { return c.Log }, func(c *config, f *daemon.Faults) {
		place, err := c.Sim.Open(c.dir) // the simulated machine
		if err != nil {
			f.Add("sim", err)
			return
		}
		c.Config.Check(f, fnd.Platform{Place: &platform.Place{Root: place.World.Root()}})
	})
}

func start(ctx context.Context, s *cli.Streams, file string) error {
	c, log, err := daemon.Load(s, file, func(c *config) daemon.Log { return c.Log })
	if err != nil {
		return err
	}
	place, err := c.Sim.Start(c.dir, simworld.RuntimeImage)
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	log.Warn(place.Warning)
	return fnd.Run(ctx, &c.Config, fnd.Platform{Place: place, Code: engine.KeptCode()}, log)
}

// newOpener returns the Opener for --setup. It takes the simulated machine from environment variables, because a new host has
// no configuration yet. If they are not set, it uses the configuration's sim section.
func newOpener(s *cli.Streams, file string) fnd.Opener {
	return func(_ *platform.Collateral, log *slog.Logger) (_ fnd.Platform, err error) {
		c := &config{
			dir: ".",
			Sim: simworld.Config{
				World:   s.Getenv("CLAVIGER_SIM"),
				Machine: s.Getenv("CLAVIGER_MACHINE"),
				Image:   s.Getenv("CLAVIGER_SIM_IMAGE"),
				Kind:    s.Getenv("CLAVIGER_SIM_KIND"),
			},
		}
		if c.Sim.World == "" || c.Sim.Machine == "" {
			c, _, err = daemon.Load(s, file, func(c *config) daemon.Log { return c.Log })
			if err != nil {
				return fnd.Platform{}, cli.Usagef("--setup needs CLAVIGER_SIM and CLAVIGER_MACHINE, or a sim section: %w", err)
			}
		}
		place, err := c.Sim.Start(c.dir, simworld.RuntimeImage)
		if err != nil {
			return fnd.Platform{}, &cli.UsageError{Err: err}
		}
		log.Warn(place.Warning)
		return fnd.Platform{Place: place, Code: engine.KeptCode()}, nil
	}
}
