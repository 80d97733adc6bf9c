// Command claviger-fn is the function runtime. It runs in an SGX enclave (build tag ego, started by ego run) or in a
// confidential VM. It trusts only the roots of Intel and AMD and the cluster that it was built for, and no setting can change
// that. claviger-fn-sim is the same program for the simulator.
package main

import (
	"context"
	"io"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/fnd"
)

// pin is the output of 'claviger cluster status --pin' in Base64, set with go build -ldflags "-X main.pin=…". If the untrusted
// host could choose the cluster or its minimums, it could choose nodes whose keys it knows, or whose state is outdated.
var pin string

func main() { cli.Main(run) }

func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	var managed fnd.SetupFlags
	cmd := daemon.Command(s, "claviger-fn CONFIG", "Run a function host in an enclave",
		`Runs functions inside an SGX enclave or a TDX guest, with keys that the cluster releases after attesting this code.

The cluster's pin must be compiled into the binary. It refuses to start outside an enclave. To try it without TEE
hardware, use claviger-fn-sim or 'claviger dev'.`,
		"  claviger cluster status production --pin >pin.json\n  CLUSTER_PIN=pin.json deploy/release\n  claviger-fn /etc/claviger/fn.yaml",
		func(ctx context.Context, file string) error {
			if managed.Setup {
				return fnd.Setup(ctx, s, file, managed.Management, fnd.Hardware(file, attest.Root{}, fnd.BuiltIn(pin)))
			}
			return start(ctx, s, file)
		},
		func(s *cli.Streams, file string) error { return fnd.Check(s, file, fnd.BuiltIn(pin)) })
	managed.Register(cmd.Flags())
	return cli.Run(ctx, cmd, s, args)
}

func start(ctx context.Context, s *cli.Streams, file string) error {
	return fnd.Start(ctx, s, file, attest.Root{}, fnd.BuiltIn(pin))
}
