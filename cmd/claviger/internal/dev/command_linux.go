package dev

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/enclave"
)

// testImage is the simulated image of the agent, and so the name of its policy.
const testImage = "test"

// runOnTemporaryCluster is 'claviger dev -- COMMAND'. The cluster and the agent run in this process, and the agent ties the command to it.
func runOnTemporaryCluster(ctx context.Context, s *cli.Streams, agent *cobra.Command, log *slog.Logger, command []string) (err error) {
	// The reader of standard error may be a test that has been killed. A log line must not end this process before its work is undone.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	dir, remove, err := makeTemporaryDir()
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, remove()) }()
	d, err := simsite.StartBare(context.WithoutCancel(ctx), dir, log) // after an interrupt, the command may still want to seal
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, d.Close()) }()

	f := &connect.Flags{Streams: s, Cluster: d.Cluster, Sim: d.World, Timeout: initTimeout}
	g := devpolicy.DescribeGuest(f, testImage, enclave.TDX)
	if err := g.Register(ctx, f); err != nil {
		return err
	}
	s.Env = append(s.Env, connect.SimVariable+"="+d.World, connect.ClusterVariable+"="+d.Cluster,
		policyVariable+"="+g.Policy, keyVariable+"="+g.Approver)
	agent.SilenceErrors = true
	agent.SilenceUsage = true
	agent.SetArgs(append([]string{"--machine", testImage, "--image", testImage, "--policy", g.Policy, "--"}, command...))
	return agent.ExecuteContext(ctx)
}

// makeTemporaryDir returns a new directory. Another process removes it once its input ends, and so also if this one is killed.
func makeTemporaryDir() (dir string, remove func() error, err error) {
	parent, err := filepath.Abs(os.TempDir())
	if err != nil {
		return "", nil, err
	}
	dir, err = os.MkdirTemp(parent, "claviger-dev-")
	if err != nil {
		return "", nil, err
	}
	remover := exec.Command("/bin/sh", "-c", `trap '' HUP INT TERM; read -r line; command -p rm -rf "$0"`, dir)
	remover.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := remover.StdinPipe()
	if err != nil {
		return "", nil, errors.Join(err, os.Remove(dir))
	}
	if err := remover.Start(); err != nil {
		return "", nil, errors.Join(err, os.Remove(dir))
	}
	return dir, func() error {
		_ = input.Close()
		_ = remover.Wait() // the first process of a container has reaped it already
		if err := os.RemoveAll(dir); err != nil {
			return fmt.Errorf("removing the temporary cluster: %w", err)
		}
		return nil
	}, nil
}
