package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// The tests in this file reschedule nodes as a cloud does: a node restarts on another machine, with an empty disk. The commands call that a
// move. The operators authorise a number of moves in advance for a join key, so that they need not sign each one.

// cloudCluster is a cluster whose nodes have a join key.
type cloudCluster struct {
	*testcluster.Cluster
	slots   []string
	base    int    // of the ports
	joinKey string // public
	starts  int
}

// newCloudCluster bootstraps a cluster with no open slot left, so that a new machine can join only by a move.
func newCloudCluster(t *testing.T, slots ...string) *cloudCluster {
	offsets := []int{301, 302} // 'sim init' also probes the ports of its function host
	for i := range slots {
		offsets = append(offsets, i+1, i+101, i+201)
	}
	base := harness.Ports(t, offsets...)
	c := &cloudCluster{Cluster: testcluster.NewEmpty(t), slots: slots, base: base}
	c.Claviger("sim", "init", c.Dir, "--port", fmt.Sprint(base))
	var made struct {
		PublicKey string `json:"public_key"`
	}
	c.runJSON(&made, "cluster", "operator-key", "--out", "join.key")
	c.joinKey = made.PublicKey
	c.writeFile("a.yaml", strings.Replace(texttest.ReadFile(t, filepath.Join(c.Dir, "a.yaml")), "open_slots: 9", fmt.Sprint("open_slots: ", len(slots)-1), 1))
	c.StartNode("a", "--genesis")
	for _, slot := range slots[1:] {
		c.assignNewMachine(slot, "join_key: join.key")
		c.StartNode(slot)
	}
	c.AwaitVoters(len(slots))
	return c
}

func (c *cloudCluster) writeFile(name, text string) {
	c.T.Helper()
	if err := os.WriteFile(filepath.Join(c.Dir, name), []byte(text), 0o600); err != nil {
		c.T.Fatal(err)
	}
}

func (c *cloudCluster) runJSON(v any, args ...string) {
	c.T.Helper()
	if err := json.Unmarshal([]byte(c.Claviger(append(args, "--json")...)), v); err != nil {
		c.T.Fatal(err)
	}
}

func (c *cloudCluster) queryStatus() (s api.Cluster) {
	c.T.Helper()
	c.runJSON(&s, "cluster", "status", "--sim", "world.json")
	return s
}

func (c *cloudCluster) slotAddress(slot string, offset int) string {
	return fmt.Sprint("127.0.0.1:", c.base+offset+1+slices.Index(c.slots, slot))
}

// assignNewMachine configures a slot for a new machine, and adds the lines in more. It returns the new data folder.
func (c *cloudCluster) assignNewMachine(slot, more string) string {
	c.starts++
	var join []string
	for _, other := range c.slots {
		if other != slot {
			join = append(join, c.slotAddress(other, 0))
		}
	}
	data := fmt.Sprint("data/vm-", c.starts)
	c.writeFile(slot+".yaml", fmt.Sprintf("slot: %s\nlisten: {peer: '%s', api: '%s', admin: '%s'}\ndata: %s\ncluster: cluster.json\njoin: [%s]\n%s\nsim: {world: world.json, machine: vm-%d}\n",
		slot, c.slotAddress(slot, 0), c.slotAddress(slot, 100), c.slotAddress(slot, 200), data, strings.Join(join, ", "), more, c.starts))
	return data
}

// counterApp is an app that keeps incrementing a counter in a store with a rollback register. It never retries, so a failed write fails the
// test.
type counterApp struct {
	store          *persist.Map
	writes, failed atomic.Int64
	longest        time.Duration // read after stop
	stop           func()
}

func (c *cloudCluster) startWriter() *counterApp {
	t := c.T
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	world, err := sim.OpenWorld(filepath.Join(c.Dir, "world.json"))
	must(err)
	machine, err := world.Machine("app")
	must(err)
	tee, err := machine.Launch(sim.App("ledger"))
	must(err)
	file, err := clusterfile.Read(filepath.Join(c.Dir, "cluster.json"))
	must(err)
	cluster, err := client.New(client.Config{ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root(), Attest: ratls.Attester(tee.Quote, world.Collateral)})
	must(err)
	t.Cleanup(func() { cluster.Close() })
	constraint := sim.App("ledger").Constraint()
	key, _, err := cluster.Key(t.Context(), api.KeyRequest{Constraint: constraint, Name: "ledger", Purpose: "aes-256", Newest: true})
	must(err)
	register, err := cluster.Register(constraint, "ledger")
	must(err)
	w := &counterApp{}
	w.store, err = persist.OpenOrCreate(t.Context(), persist.Options{Files: persist.Dir(t.TempDir()), Name: "ledger", Key: key, Register: register})
	must(err)
	running, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	w.stop = func() { cancel(); work.Wait() }
	t.Cleanup(func() { w.stop(); w.store.Close() })
	work.Go(func() {
		for running.Err() == nil {
			if err := w.incrementCounter(); err != nil && w.failed.Add(1) == 1 {
				t.Errorf("the first write that failed: %v", err)
			}
		}
	})
	return w
}

func (w *counterApp) incrementCounter() error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	begun := time.Now()
	err := w.store.Update(ctx, func(tx *persist.Tx) error {
		return tx.Put([]byte("count"), strconv.AppendInt(nil, w.writes.Load()+1, 10))
	})
	w.longest = max(w.longest, time.Since(begun))
	if err == nil {
		w.writes.Add(1)
	}
	return err
}

// TestFiveNodesAreRescheduledUnderLoad kills each of five nodes in turn, and restarts it on another machine. No write of an app may fail,
// and the operators sign nothing after authorising the join key.
func TestFiveNodesAreRescheduledUnderLoad(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	c := newCloudCluster(t, "a", "b", "c", "d", "e")
	c.Claviger("cluster", "moves", "--sim", "world.json", "--by", c.joinKey, "--allow", "20", "--key", "operator.key")
	before := c.queryStatus()
	key := c.DeriveKey("laptop")
	app := c.startWriter()
	begun := time.Now()
	for _, slot := range c.slots {
		written := app.writes.Load()
		c.Nodes[slot].Kill()
		c.assignNewMachine(slot, "join_key: join.key")
		c.StartNode(slot)
		c.AwaitVoters(5)
		if app.writes.Load() == written {
			t.Errorf("the app wrote nothing while %s moved", slot)
		}
	}
	took := time.Since(begun)
	app.stop()
	after := c.queryStatus()
	signatures := after.AdminSequence - before.AdminSequence
	t.Logf("%d nodes moved in %v: %d writes, %d failed, the longest took %v; %d signatures after the first statement",
		after.Moves.Count, took.Round(time.Second), app.writes.Load(), app.failed.Load(), app.longest.Round(time.Millisecond), signatures)
	if signatures != 0 || after.Moves.Count != 5 || after.Moves.Left != 15 || took > 2*time.Minute {
		t.Errorf("got %d statements, %d moves and %d moves left in %v; want 0, 5 and 15 within two minutes", signatures, after.Moves.Count, after.Moves.Left, took)
	}
	var count string
	err := app.store.View(t.Context(), func(tx *persist.Tx) error {
		got, _, err := tx.Get([]byte("count"))
		count = string(got)
		return err
	})
	if err != nil || count != fmt.Sprint(app.writes.Load()) || c.DeriveKey("laptop") != key {
		t.Errorf("the store holds %q, %v; or the key has changed", count, err)
	}
	if out := c.Claviger("cluster", "moves", "--sim", "world.json"); strings.Count(out, "from platform") != 5 {
		t.Errorf("want 'cluster moves' to list five moves, got:\n%s", out)
	}
}

// TestRecoveryOnNewMachinesAfterQuorumLoss recovers a cluster after two of its three machines are lost. One signed statement must be enough
// to approve the survivor's history, the join key, and the machine of a node that has no join key.
func TestRecoveryOnNewMachinesAfterQuorumLoss(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	c := newCloudCluster(t, "a", "b", "c")
	c.Claviger("cluster", "moves", "--sim", "world.json", "--by", c.joinKey, "--allow", "20", "--key", "operator.key")
	c.Claviger("sim", "quote", "--sim", "world.json", "--machine", "x", "--image", "x", "--out", "x.bin", "--root-out", "root.pem")
	c.StopNode("b") // its archive stays, and opens only after the survivor has stopped
	archives := []string{"data/vm-1", "data/vm-2", c.assignNewMachine("b", "join_key: join.key")}
	c.StartNode("b")
	key, cluster := c.DeriveKey("laptop"), c.queryStatus().ClusterID
	c.awaitNoLag()
	c.Nodes["b"].Kill()
	c.Nodes["c"].Kill()

	c.assignNewMachine("b", "")
	waiting := c.StartDaemon("this node is waiting for admission", "clavigerd-sim", "b.yaml")
	platform := regexp.MustCompile(`platform=([0-9a-f]{64})`).FindStringSubmatch(waiting.Tail())[1]
	data := c.assignNewMachine("c", fmt.Sprintf("recovery: {survivors: ['%s'], archives: [%s]}", c.slotAddress("a", 0), strings.Join(archives, ", ")))
	c.StartDaemon("recovery-report.json", "clavigerd-sim", "--recover", "c.yaml")
	approve := []string{"cluster", "recover", "approve", "--root", "root.pem", "--report", data + "/recovery/recovery-report.json",
		"--cluster-id", cluster.String(), "--source", "a", "--stopped", "a", "--destroyed", "all", "--machine", "b=" + platform}
	if r := c.Run(append([]string{"claviger"}, approve...)...); r.Code != 2 || !strings.Contains(r.Stderr, "--moves-by "+c.joinKey+" --moves-allow 19") {
		t.Errorf("approve without --moves-by: exit code %d, want 2 and the flags to add: %s", r.Code, r.Stderr)
	}
	approve = append(approve, "--moves-by", c.joinKey, "--moves-allow", "19")
	var read struct {
		SHA256 string `json:"statement_sha256"`
	}
	c.runJSON(&read, approve...)
	c.Claviger(append(approve, "--statement", read.SHA256, "--key", "operator.key")...)

	c.waitFor("b is back", func() bool { return strings.Contains(waiting.Tail(), "msg=ready") })
	c.Nodes["a"].Kill()
	c.assignNewMachine("a", "join_key: join.key")
	c.StartNode("a")
	c.AwaitVoters(3)
	if after := c.queryStatus(); after.Epoch != 2 || after.AdminSequence != 1 || after.Moves.Left != 18 || c.DeriveKey("laptop", "--generation", "1") != key {
		t.Errorf("got epoch %d, %d statements and %d moves left; want 2, 1, 18 and an unchanged key", after.Epoch, after.AdminSequence, after.Moves.Left)
	}
}

// awaitNoLag waits until no member is behind the leader.
func (c *cloudCluster) awaitNoLag() {
	c.T.Helper()
	c.waitFor("no member is behind", func() bool {
		return !slices.ContainsFunc(c.queryStatus().Members, func(m api.Member) bool { return m.Lag == nil || *m.Lag > 0 })
	})
}

func (c *cloudCluster) waitFor(what string, done func() bool) {
	c.T.Helper()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for limit := time.Now().Add(harness.Timeout); !done(); <-tick.C {
		if time.Now().After(limit) {
			c.T.Fatalf("did not happen within %v: %s", harness.Timeout, what)
		}
	}
}

// TestNewFirmwareInOneRound checks that a firmware update needs only one statement. Each node restarts on a machine with the new firmware,
// and the cluster then removes the old firmware from the node policy by itself.
func TestNewFirmwareInOneRound(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	c := newCloudCluster(t, "a", "b", "c")
	c.Claviger("cluster", "moves", "--sim", "world.json", "--by", c.joinKey, "--allow", "20", "--key", "operator.key")
	old, key := c.NodePolicy()[0], c.DeriveKey("laptop")
	c.Claviger("sim", "firmware", "--sim", "world.json")
	next := constraintOf(c.Cluster, "1")
	c.Claviger("cluster", "policy", "--sim", "world.json", "--add", next, "--then-remove", old, "--key", "operator.key")
	for _, slot := range c.slots {
		if now := c.NodePolicy(); len(now) != 2 {
			t.Fatalf("%s has the old firmware, and the policy is %q", slot, now)
		}
		c.StopNode(slot)
		c.assignNewMachine(slot, "join_key: join.key")
		c.StartNode(slot)
		c.AwaitVoters(3)
	}
	c.waitFor("the old firmware ends", func() bool { return slices.Equal(c.NodePolicy(), []string{next}) })
	// The operators have signed twice, and the automatic removal takes a sequence number too.
	if after := c.queryStatus(); after.AdminSequence != 3 || c.DeriveKey("laptop") != key {
		t.Errorf("the sequence number is %d, want 3 and an unchanged key", after.AdminSequence)
	}
}
