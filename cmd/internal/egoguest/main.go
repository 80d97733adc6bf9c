//go:build ego

// Command egoguest is clavigerd and claviger-fn in one binary for integration/ego, which runs it under the limits of EGo's
// runtime. It takes its TEE from package enclave/ego, as they do with the build tag ego. What differs is the root of trust:
// theirs is compiled in and Intel's, this one's is a file and always counts as simulated. It is never released.
package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
)

func main() { cli.Main(run) }

func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	group := cli.Group("egoguest", "The daemons for EGo under a simulated root of trust, for tests")
	rootFile := group.PersistentFlags().String("root", "", "`file` with the public key of the simulated root, PEM")

	var begin kdsd.ModeFlags
	node := daemon.Command(s, "node CONFIG", "clavigerd", "", "", func(ctx context.Context, file string) error {
		root, err := readRoot(s, *rootFile)
		if err != nil {
			return err
		}
		mode, err := begin.Mode()
		if err != nil {
			return err
		}
		if begin.Setup {
			open := kdsd.Hardware(file, root, api.ID{})
			return kdsd.Setup(ctx, s, file, &begin, func(c *platform.Collateral, log *slog.Logger) (kdsd.Platform, error) {
				return open(withoutIntel(c), log)
			})
		}
		return kdsd.Start(ctx, s, file, root, api.ID{}, mode)
	}, noCheck)
	begin.Register(node.Flags())

	pin := ""
	var managed fnd.SetupFlags
	fn := daemon.Command(s, "fn CONFIG", "claviger-fn", "", "", func(ctx context.Context, file string) error {
		root, err := readRoot(s, *rootFile)
		if err != nil {
			return err
		}
		if managed.Setup {
			open := fnd.Hardware(file, root, fnd.BuiltIn(pin))
			return fnd.Setup(ctx, s, file, managed.Management, func(c *platform.Collateral, log *slog.Logger) (fnd.Platform, error) {
				return open(withoutIntel(c), log)
			})
		}
		return fnd.Start(ctx, s, file, root, fnd.BuiltIn(pin))
	}, noCheck)
	managed.Register(fn.Flags())
	fn.Flags().StringVar(&pin, "pin", "", "the `pin` in Base64 that a released binary has compiled in")

	group.AddCommand(node, fn, probeCommand(s), askCommand(s), serveCommand(s), scriptCommand(s))
	return cli.Run(ctx, group, s, args)
}

// withoutIntel keeps a machine that has no configuration yet from asking Intel's real service, as a released daemon would.
func withoutIntel(c *platform.Collateral) *platform.Collateral {
	if c == nil || c.URL != "" {
		return c
	}
	offline := *c
	offline.Offline = true
	return &offline
}

// noCheck is for the released binaries.
func noCheck(*cli.Streams, string) error { return errors.ErrUnsupported }

const maxRootFile = 4096 // bytes

var errRoot = errors.New("want one PEM block with an ECDSA public key")

func readRoot(s *cli.Streams, name string) (attest.Root, error) {
	raw, err := s.ReadFile(name, maxRootFile)
	if err != nil {
		return attest.Root{}, err
	}
	block, _ := pem.Decode(raw)
	if block == nil {
		return attest.Root{}, fmt.Errorf("%s: %w", name, errRoot)
	}
	key, err := x509.ParsePKIXPublicKey(block.Bytes)
	if err != nil {
		return attest.Root{}, fmt.Errorf("%s: %w", name, err)
	}
	point, ok := key.(*ecdsa.PublicKey)
	if !ok {
		return attest.Root{}, fmt.Errorf("%s: %w", name, errRoot)
	}
	return attest.SimulatedRoot(point), nil
}
