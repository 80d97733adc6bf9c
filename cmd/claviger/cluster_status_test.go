package main

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/dev"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/commandtest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// runClaviger runs the command line in this process.
func runClaviger(t *testing.T, env []string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return commandtest.Run(run).Output(t, env, args...)
}

// startCluster starts three simulated nodes, and returns the environment in which commands find them.
func startCluster(t *testing.T) (*sim.World, *simsite.Cluster, []string) {
	t.Helper()
	dir := t.TempDir()
	name := filepath.Join(dir, "world.json")
	world, err := sim.CreateWorld(name)
	if err != nil {
		t.Fatal(err)
	}
	c, err := simsite.StartCluster(t.Context(), world, filepath.Join(dir, "data"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.File().Create(filepath.Join(dir, "cluster.json")); err != nil {
		t.Fatal(err)
	}
	return world, c, []string{connect.SimVariable + "=" + name}
}

// To each member, a lost quorum looks like an election. 'cluster status' must tell them apart.
func TestStatusReportsALostQuorum(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	_, c, env := startCluster(t)
	if code, out, errs := runClaviger(t, env, "cluster", "status", "--wait", "3", "--timeout", "1m"); code != 0 || !strings.Contains(out, "3 of 3 slots, which survive the loss of 1") {
		t.Fatalf("status: exit code %d, want 0 and three voters: %s%s", code, out, errs)
	}
	// A firewall that hides the API addresses of most members is not reported as a lost quorum.
	closed := harness.Port(t) // reserved, but without a listener
	var f connect.Flags
	f.Register(&cli.Streams{Env: env, Err: io.Discard}, pflag.NewFlagSet("", pflag.ContinueOnError))
	if err := f.WithAnyMember(t.Context(), func(ctx context.Context, v *connect.View) error {
		for i := range v.Now.Members {
			v.Now.Members[i].Lag = new(uint64(0)) // marks this list as the leader's, so that Status does not fetch another
			if v.Now.Members[i].Slot != "a" {
				v.Now.Members[i].APIAddr = "127.0.0.1:" + strconv.Itoa(closed)
			}
		}
		if seen := clusterstatus.Status(ctx, v); seen.Majority != nil || !slices.Equal(seen.Answering, []string{"a"}) {
			t.Errorf("status = %+v, want only a to respond, and no verdict on the quorum", seen)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	// A dead node is still a voter, but counts neither towards the fault tolerance nor for --wait.
	if err := c.Kill("c"); err != nil {
		t.Fatal(err)
	}
	if out := awaitOutput(t, env, 0, "3 of 3 slots. NO ANSWER FROM c: the next loss stops the cluster", "cluster", "status"); strings.Count(out, "DOES NOT ANSWER") != 1 {
		t.Errorf("want exactly one member that does not answer in:\n%s", out)
	}
	awaitOutput(t, env, 1, "2 of 3 nodes vote and answer; no answer from c at ", "cluster", "status", "--wait", "3", "--timeout", "2s")
	if err := c.Kill("b"); err != nil {
		t.Fatal(err)
	}
	for leads := true; leads; { // the last leader may keep its role until its lease expires
		code, out, errs := runClaviger(t, env, "cluster", "status", "--json")
		var seen struct {
			Majority  *bool
			Answering []string
		}
		if code != 0 || json.Unmarshal([]byte(out), &seen) != nil {
			t.Fatalf("status: exit code %d, want 0 and JSON: %s%s", code, out, errs)
		}
		if leads = seen.Majority == nil; !leads && (*seen.Majority || !slices.Equal(seen.Answering, []string{"a"})) {
			t.Errorf("status = %s, want a lost quorum and only a to respond", out)
		}
	}
	if out := awaitOutput(t, env, 0, "QUORUM LOST: only a answers", "cluster", "status"); !strings.Contains(out, "docs/how-to/recovery.md") {
		t.Errorf("the status does not name the recovery guide:\n%s", out)
	}
	if out := awaitOutput(t, env, 1, "docs/how-to/recovery.md", "key", "public", "--timeout", "4s", "--name", "x", "--age", "--policy", "C:"+strings.Repeat("ab", 32)); !strings.Contains(out, "waiting for the cluster to answer, for at most 4s") {
		t.Errorf("'key public' does not report that it waits:\n%s", out)
	}
	awaitOutput(t, env, 1, "3 of 4 nodes vote", "cluster", "status", "--wait", "4", "--timeout", "4s")
}

// WhileOpen cancels its context if the node's port is closed, and keeps it alive while the port is open.
func TestWhileOpen(t *testing.T) {
	t.Parallel()
	open, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	closed := harness.Port(t) // reserved, but without a listener
	lives, cancel := connect.WhileOpen(t.Context(), open.Addr().String())
	defer cancel()
	ends, cancel := connect.WhileOpen(t.Context(), "127.0.0.1:"+strconv.Itoa(closed))
	defer cancel()
	if conn, err := open.Accept(); err != nil { // wait for the probe
		t.Error(err)
	} else {
		conn.Close()
	}
	<-ends.Done()
	if lives.Err() != nil {
		t.Error("the context for an open port was cancelled")
	}
}

// 'cluster status --wait' names the next step if the cluster does not appear.
//
// The test is not parallel, because it listens on a port just after closing it. A process that another test starts would keep the
// old socket open between its fork and its exec.
func TestWaitingForAnAbsentClusterGivesAdvice(t *testing.T) {
	testtier.Long(t)
	dir := t.TempDir()
	tour := filepath.Join(dir, "tour")
	env := []string{connect.SimVariable + "=" + filepath.Join(tour, "world.json")}
	if code, _, errs := runClaviger(t, env, "cluster", "status", "--wait", "1"); code != 2 || !strings.Contains(errs, "sim init") {
		t.Errorf("without a simulator file: exit code %d, want 2 and the advice 'sim init': %s", code, errs)
	}
	base := harness.Ports(t, dev.SimPorts...)
	atPort, port := strconv.Itoa(base), strconv.Itoa(base+1)
	l, err := net.Listen("tcp", "127.0.0.1:"+port)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	code, out, _ := runClaviger(t, env, "sim", "init", tour, "--port", atPort)
	if code != 0 || !strings.Contains(out, "listens on port "+port) {
		t.Errorf("with a port in use: exit code %d, want 0 and a warning: %s", code, out)
	}
	code, _, errs := runClaviger(t, env, "cluster", "status", "--wait", "1", "--timeout", "2s")
	if code != 1 || !strings.Contains(errs, "waiting, up to 2s") || !strings.Contains(errs, "cluster.json does not exist yet") || !strings.Contains(errs, "--genesis") {
		t.Errorf("before the bootstrap: exit code %d, want 1 and the advice --genesis: %s", code, errs)
	}
	// --again replaces the simulator's files only if none of its ports is in use.
	if code, _, errs := runClaviger(t, env, "sim", "init", "--again", tour, "--port", atPort); code != 1 || !strings.Contains(errs, "nothing was deleted") {
		t.Errorf("--again with a port in use: exit code %d, want 1: %s", code, errs)
	}
	l.Close()
	if code, _, errs := runClaviger(t, env, "sim", "init", "--again", tour, "--port", atPort); code != 0 {
		t.Errorf("--again with free ports: exit code %d, want 0: %s", code, errs)
	}
}
