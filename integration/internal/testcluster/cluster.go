//go:build unix

package testcluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// Cluster is a folder that 'claviger sim init' has written, and the daemons that a test has started in it.
type Cluster struct {
	T     testing.TB
	Dir   string
	Env   []string                        // of the daemons; nil: that of the test
	Nodes map[string]*processtest.Process // the latest process of each slot

	AddressSpace int64 // of each daemon, in bytes; 0: no limit
}

// New creates the folder, with configurations for the nodes a, b and c and for a function host on reserved ports. It starts nothing.
func New(t testing.TB) *Cluster {
	t.Helper()
	c := NewEmpty(t)
	c.Claviger("sim", "init", c.Dir, "--port", fmt.Sprint(ReservePorts(t)))
	return c
}

// NewEmpty returns a cluster with an empty folder, for a test that runs 'claviger sim init' itself. It builds the command line and the key
// node now, so that no build falls into a part of the test that is timed.
func NewEmpty(t testing.TB) *Cluster {
	t.Helper()
	harness.CommandDir(t, "claviger", "clavigerd-sim")
	return &Cluster{T: t, Dir: t.TempDir(), Nodes: map[string]*processtest.Process{}}
}

// ReservePorts reserves all ports that 'claviger sim init' and its daemons derive from a base port, and returns that base.
func ReservePorts(t testing.TB) int {
	t.Helper()
	return harness.Ports(t, 1, 2, 3, 101, 102, 103, 201, 202, 203, 301, 302, 401, 402, 403)
}

// Result is the exit code and the output of a command.
type Result struct {
	Code           int
	Stdout, Stderr string
}

// Run runs one of the project's commands in the cluster's folder, and waits for its end. The first argument is the command's name.
func (c *Cluster) Run(args ...string) Result {
	c.T.Helper()
	cmd := exec.CommandContext(c.T.Context(), harness.Command(c.T, args[0]), args[1:]...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.Dir = &out, &errs, c.Dir
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return Result{exit.ExitCode(), out.String(), errs.String()}
	}
	if err != nil {
		c.T.Fatal(err)
	}
	return Result{0, out.String(), errs.String()}
}

// Claviger runs claviger, and returns its standard output. The test fails if the command does.
func (c *Cluster) Claviger(args ...string) string {
	c.T.Helper()
	r := c.Run(append([]string{"claviger"}, args...)...)
	if r.Code != 0 {
		c.T.Fatalf("claviger %s: exit code %d\n%s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

// StartDaemon starts one of the project's commands, and waits until its log contains the text ready.
func (c *Cluster) StartDaemon(ready string, args ...string) *processtest.Process {
	c.T.Helper()
	cmd := exec.Command(harness.Command(c.T, args[0]), args[1:]...)
	if c.AddressSpace > 0 {
		cmd = exec.Command("sh", append([]string{"-c", fmt.Sprintf(`ulimit -v %d && exec "$@"`, c.AddressSpace>>10), "sh"}, cmd.Args...)...)
	}
	cmd.Dir = c.Dir
	cmd.Env = c.Env
	cmd.Stdout = io.Discard
	p := harness.Start(c.T, strings.Join(args, " "), cmd)
	harness.Await(c.T, p, ready)
	return p
}

// WriteFile writes a file in the cluster's folder.
func (c *Cluster) WriteFile(name, text string) {
	c.T.Helper()
	if err := os.WriteFile(filepath.Join(c.Dir, name), []byte(text), 0o600); err != nil {
		c.T.Fatal(err)
	}
}

// AwaitFile waits until a file exists in the cluster's folder.
func (c *Cluster) AwaitFile(name string) {
	c.T.Helper()
	for limit := time.Now().Add(harness.Timeout); time.Now().Before(limit); time.Sleep(20 * time.Millisecond) {
		if _, err := os.Stat(filepath.Join(c.Dir, name)); !errors.Is(err, fs.ErrNotExist) {
			return
		}
	}
	c.T.Fatalf("there is no %s", name)
}

// StartConsole runs 'claviger console' for the function hosts with these admin addresses, and returns the URL of its page.
func (c *Cluster) StartConsole(hosts ...string) string {
	c.T.Helper()
	var flags []string
	for _, admin := range hosts {
		flags = append(flags, "--functions", "http://"+admin)
	}
	return c.StartConsoleWith(flags...)
}

// StartConsoleWith runs 'claviger console' with flags, and returns the URL of its page.
func (c *Cluster) StartConsoleWith(flags ...string) string {
	c.T.Helper()
	console := exec.CommandContext(c.T.Context(), harness.Command(c.T, "claviger"), "console", "--json", "--sim", "world.json")
	console.Args = append(console.Args, flags...)
	console.Dir = c.Dir
	out, err := console.StdoutPipe()
	if err == nil {
		err = console.Start()
	}
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { _ = console.Wait() })
	var page struct{ URL string }
	if err := json.NewDecoder(out).Decode(&page); err != nil {
		c.T.Fatal(err)
	}
	return page.URL
}
