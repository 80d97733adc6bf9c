//go:build unix

package testcluster

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
)

// StartNode starts the key node of a slot, and waits until it is ready.
func (c *Cluster) StartNode(slot string, flags ...string) {
	c.T.Helper()
	c.Nodes[slot] = c.StartDaemon("msg=ready", append(append([]string{"clavigerd-sim"}, flags...), slot+".yaml")...)
}

// StopNode stops a node gracefully, if it runs, and ends its wait for a successor. The test fails unless the exit code is 0.
func (c *Cluster) StopNode(slot string) {
	c.T.Helper()
	node := c.Nodes[slot]
	if !node.Lives() {
		return
	}
	if err := node.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		c.T.Fatal(err)
	}
	_ = node.Await(harness.Timeout, "send the signal again") // also returns if the node has ended
	node.End(syscall.SIGTERM)
	if code := node.Cmd.ProcessState.ExitCode(); code != 0 {
		c.T.Errorf("node %s stopped with exit code %d:\n%s", slot, code, node.Tail())
	}
}

// EditConfig replaces texts in a node's configuration. The arguments are pairs of an old and a new text.
func (c *Cluster) EditConfig(slot string, pairs ...string) {
	c.T.Helper()
	name := filepath.Join(c.Dir, slot+".yaml")
	if err := os.WriteFile(name, []byte(strings.NewReplacer(pairs...).Replace(texttest.ReadFile(c.T, name))), 0o600); err != nil {
		c.T.Fatal(err)
	}
}

// queryMembers returns the leader's slot and the number of voters.
func (c *Cluster) queryMembers() (leader string, voters int) {
	c.T.Helper()
	var status struct {
		Members []struct {
			Slot          string
			Voter, Leader bool
		}
	}
	if err := json.Unmarshal([]byte(c.Claviger("cluster", "status", "--sim", "world.json", "--json")), &status); err != nil {
		c.T.Fatal(err)
	}
	for _, m := range status.Members {
		if m.Voter {
			voters++
		}
		if m.Leader {
			leader = m.Slot
		}
	}
	return leader, voters
}

// AwaitVoters waits until the cluster has a leader and n voters, and returns the leader's slot.
func (c *Cluster) AwaitVoters(n int) string {
	c.T.Helper()
	for limit := time.Now().Add(harness.Timeout); ; {
		leader, voters := c.queryMembers()
		if leader != "" && voters == n {
			return leader
		}
		if time.Now().After(limit) {
			c.T.Fatalf("%d voters, leader %q, want %d and one", voters, leader, n)
		}
	}
}

// NodePolicy returns the constraints that 'claviger cluster policy' prints.
func (c *Cluster) NodePolicy() []string {
	c.T.Helper()
	var p struct{ Constraints []string }
	out := c.Claviger("cluster", "policy", "--json", "--sim", "world.json")
	if err := json.Unmarshal([]byte(out), &p); err != nil || len(p.Constraints) == 0 {
		c.T.Fatalf("%v: %s", err, out)
	}
	return p.Constraints
}
