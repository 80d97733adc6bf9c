// Package simnode implements clavigerd-sim. It is a package so that tests can also start nodes from their own binary.
package simnode

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/clearshare"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/node"
)

// config is a node's configuration, extended by the settings of the simulator.
type config struct {
	kdsd.Config `yaml:",inline"`
	Sim         simworld.Config `yaml:"sim"`
	// OperatorKey is the path of a file with the seed of the single simulated operator, as 64 hex digits. It is read only
	// with --genesis. Without it, operators approve through files, as they do for clavigerd.
	OperatorKey string `yaml:"operator_key"`

	dir string
}

func (c *config) Resolve(dir string) error {
	c.dir = dir
	c.OperatorKey = cli.Below(dir, c.OperatorKey)
	c.Archives = map[string]kdsd.Archive{"bolt": simcluster.BoltArchive}
	return c.Config.Resolve(dir)
}

// Run is the main function of clavigerd-sim, in the form that cli.Main expects.
func Run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	var modeFlags kdsd.ModeFlags
	cmd := daemon.Command(s, "clavigerd-sim CONFIG", "Run a key node on the simulator",
		`Runs a key node on a simulated machine. By default it joins the cluster in the configuration's cluster file. With --genesis
it bootstraps a new cluster and writes that file. It signs as the operator with the key in the file operator_key; without one,
it waits for the operators to run 'claviger cluster approve'. It writes one share of the recovery key per operator under
data/shares. The shares are unencrypted unless genesis.operators.recipients is set.

With --recover it restores the cluster from the surviving nodes and archives in the configuration's recovery section: see
'claviger cluster recover'. With --rehearse it checks that the shares work, and exits without changing anything.

With --setup it is managed over the network, like clavigerd. The simulated machine then comes from $CLAVIGER_SIM,
$CLAVIGER_MACHINE, $CLAVIGER_SIM_IMAGE and $CLAVIGER_SIM_KIND instead of the sim section. $CLAVIGER_SIM_IMAGE is the
version of the image clavigerd, as in 'claviger here --image-version'.`,
		"  claviger sim init tour\n  clavigerd-sim --genesis tour/a.yaml\n  clavigerd-sim tour/b.yaml",
		func(ctx context.Context, file string) error { return start(ctx, s, file, &modeFlags) },
		func(s *cli.Streams, file string) error { return check(s, file, &modeFlags) })
	modeFlags.Register(cmd.Flags())
	return cli.Run(ctx, cmd, s, args)
}

func start(ctx context.Context, s *cli.Streams, file string, modeFlags *kdsd.ModeFlags) error {
	mode, err := modeFlags.Mode()
	if err != nil {
		return err
	}
	if modeFlags.Setup {
		open := func(_ *platform.Collateral, log *slog.Logger) (kdsd.Platform, error) {
			return platformFromEnvironment(s, log)
		}
		return kdsd.Setup(ctx, s, file, modeFlags, open)
	}
	c, log, err := daemon.Load(s, file, func(c *config) daemon.Log { return c.Log })
	if err != nil {
		return err
	}
	place, err := c.Sim.Start(c.dir, simworld.NodeImage)
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	p := kdsd.Platform{Place: place, Records: map[string]node.Records{"bolt": simcluster.BoltRecords}}
	if mode.Founds() && c.Genesis != nil { // a bootstrap; kdsd.Run reports a missing genesis section
		p.Approve, err = genesisApprover(c, place.Root, log)
		if err != nil {
			return &cli.UsageError{Err: err}
		}
		p.Shares = clearshare.Write(filepath.Join(c.Data, "shares"), log)
	}
	log.Warn(place.Warning)
	return kdsd.Run(ctx, &c.Config, p, mode, log)
}

// platformFromEnvironment opens the simulated machine that environment variables describe. A node with --setup needs that,
// because it may have no configuration yet.
func platformFromEnvironment(s *cli.Streams, log *slog.Logger) (kdsd.Platform, error) {
	machine := simworld.Config{
		World:   s.Getenv("CLAVIGER_SIM"),
		Machine: s.Getenv("CLAVIGER_MACHINE"),
		Image:   s.Getenv("CLAVIGER_SIM_IMAGE"),
		Kind:    s.Getenv("CLAVIGER_SIM_KIND"),
	}
	if machine.World == "" || machine.Machine == "" {
		return kdsd.Platform{}, cli.Usagef("--setup takes the simulated machine from the environment: set CLAVIGER_SIM and CLAVIGER_MACHINE")
	}
	place, err := machine.Start(".", simworld.NodeImage)
	if err != nil {
		return kdsd.Platform{}, &cli.UsageError{Err: err}
	}
	log.Warn(place.Warning)
	return kdsd.Platform{Place: place}, nil
}

func check(s *cli.Streams, file string, modeFlags *kdsd.ModeFlags) error {
	mode, err := modeFlags.Mode()
	if err != nil {
		return err
	}
	return daemon.Check(s, file, func(c *config) daemon.Log { return c.Log }, func(c *config, f *daemon.Faults) {
		place, err := c.Sim.Open(c.dir)
		if err != nil {
			f.Add("sim", err)
			return
		}
		p := kdsd.Platform{Place: &platform.Place{Root: place.World.Root()}, Records: map[string]node.Records{"bolt": simcluster.BoltRecords}}
		if mode.Founds() && c.Genesis != nil {
			_, err := genesisApprover(c, p.Root, slog.New(slog.DiscardHandler))
			f.Add("operator_key", err)
			p.Shares = clearshare.Write("", nil) // the check only needs a non-nil function, and never calls it
		}
		c.Config.Check(f, p, mode)
	})
}

// genesisApprover returns the function that approves the genesis statement. It signs with operator_key, if that is set.
// Otherwise it waits for the operators' approvals in a file, as clavigerd does.
func genesisApprover(c *config, root attest.Root, log *slog.Logger) (func(context.Context, *node.Statement) ([]node.Approval, error), error) {
	if c.OperatorKey == "" {
		return c.ApproveByFile(log), nil
	}
	key, err := readOperatorKey(c.OperatorKey)
	if err != nil {
		return nil, err
	}
	return node.ApproveWith(root, time.Now, key), nil
}

var errOperator = errors.New("operator_key")

func readOperatorKey(name string) (ed25519.PrivateKey, error) {
	raw, err := (&cli.Streams{}).ReadText(name, 4096)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errOperator, err)
	}
	seed, err := hex.DecodeString(strings.TrimSpace(string(raw)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%w: %s does not hold 64 hex digits", errOperator, name)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}
