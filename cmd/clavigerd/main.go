// Command clavigerd is a key node. It runs in an SGX enclave (build tag ego, started by ego run) or in a confidential VM.
// It trusts the roots of Intel and AMD, and no configuration can change that. For the simulator, see clavigerd-sim.
package main

import (
	"context"
	"fmt"
	"io"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// clusterID may pin a cluster in the measured binary: go build -ldflags "-X main.clusterID=<64 hex digits>".
var clusterID string

func main() {
	kdsd.LimitGarbage()
	cli.Main(run)
}

func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	var modeFlags kdsd.ModeFlags
	cmd := daemon.Command(s, "clavigerd CONFIG", "Run a key node in an enclave",
		`Runs a key node inside a TEE. By default it joins the cluster in the configuration's cluster file. With --genesis it
bootstraps a new cluster: it writes `+node.StatementFile+` under data/genesis and waits for the
operators' signatures in `+node.ApprovalsFile+` in the same directory. It then writes each operator's share of the
recovery key under data/shares, encrypted to the age recipients that they approved.

With --recover it restores a cluster that has lost its quorum, from a surviving node or from archives and shares. The operators
must approve: see the configuration's recovery section and 'claviger cluster recover'. With --rehearse it checks that the shares
work, and exits without changing anything.

With --setup the node is managed over the network, for machines without a login: see 'claviger cluster apply'.

It refuses to start outside a TEE. To try it without TEE hardware, use clavigerd-sim or 'claviger dev'.`,
		"  clavigerd /etc/claviger/node.yaml\n  clavigerd --genesis /etc/claviger/node.yaml",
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
	pinned, err := pinnedID()
	if err != nil {
		return err
	}
	// The zero attest.Root stands for the roots of real hardware.
	if modeFlags.Setup {
		return kdsd.Setup(ctx, s, file, modeFlags, kdsd.Hardware(file, attest.Root{}, pinned))
	}
	return kdsd.Start(ctx, s, file, attest.Root{}, pinned, mode)
}

func check(s *cli.Streams, file string, modeFlags *kdsd.ModeFlags) error {
	mode, err := modeFlags.Mode()
	if err != nil {
		return err
	}
	pinned, err := pinnedID()
	if err != nil {
		return err
	}
	return kdsd.Check(s, file, pinned, mode)
}

// pinnedID returns the cluster id that the binary pins, or zero.
func pinnedID() (id api.ID, err error) {
	if clusterID == "" {
		return id, nil
	}
	id, err = api.ParseID(clusterID)
	if err != nil {
		return id, fmt.Errorf("this binary was built with a malformed cluster id: %w", err)
	}
	return id, nil
}
