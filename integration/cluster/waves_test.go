package cluster

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"flag"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

var (
	waveCount = flag.Int("waves", 2, "how often two of three nodes stop at once")
	waveSeed  = flag.Uint64("waves.seed", 1, "chooses the nodes that stop")
)

// TestMaintenanceWaves sends SIGTERM to two of three nodes in the same instant, and restarts them on new machines with empty disks. The
// third node must serve alone in between. No call of a sealing program may fail, and the operator's key is deleted after the setup.
func TestMaintenanceWaves(t *testing.T) {
	testtier.Long(t)
	shelltest.NeedPrograms(t, "ssh-keygen")
	c := newCloudCluster(t, "a", "b", "c")
	pin := c.createSealingPolicy()
	allowances := c.signAllowances(2 * *waveCount)
	wantSequence := c.queryStatus().AdminSequence + uint64(len(allowances))
	if err := os.Remove(filepath.Join(c.Dir, "operator.key")); err != nil {
		t.Fatal(err)
	}
	load := startWaveLoad(t, c.sealingCallers(pin))

	random := rand.New(rand.NewPCG(*waveSeed, 0))
	leaderStops := 0
	var longestStop time.Duration
	for wave := range *waveCount {
		if moves := 2 * wave; moves%api.MaxMoves == 0 {
			c.submitStatement(allowances[moves/api.MaxMoves])
		}
		leader := slices.Index(c.slots, c.AwaitVoters(3))
		stopping := chooseTwoNodes(random, wave, leader)
		if slices.Contains(stopping, leader) {
			leaderStops++
		}
		first, second := c.slots[stopping[0]], c.slots[stopping[1]]
		longestStop = max(longestStop, terminateTogether(t, c.Nodes[first], c.Nodes[second]))
		load.awaitNewCalls()
		if err := load.firstFailure(); err != nil {
			t.Fatalf("wave %d, in which %s and %s stopped and %s led: %v", wave+1, first, second, c.slots[leader], err)
		}
		c.rescheduleTogether(first, second)
	}
	c.AwaitVoters(3)
	load.awaitNewCalls()
	load.stop()

	t.Logf("%d waves, %d of them with the leader; the longest stop took %v\n%s",
		*waveCount, leaderStops, longestStop.Round(time.Millisecond), load.summary())
	if err := load.firstFailure(); err != nil {
		t.Error(err)
	}
	status := c.queryStatus()
	if status.Epoch != 1 {
		t.Errorf("epoch = %d, want 1", status.Epoch)
	}
	if status.AdminSequence != wantSequence {
		t.Errorf("the operators' sequence number is %d, want %d", status.AdminSequence, wantSequence)
	}
	if want := uint64(2 * *waveCount); status.Moves.Count != want {
		t.Errorf("%d nodes have changed their machine, want %d", status.Moves.Count, want)
	}
}

// chooseTwoNodes returns the indexes of two of three nodes. The first wave stops the leader and the second spares it, so that a short run
// has both cases.
func chooseTwoNodes(random *rand.Rand, wave, leader int) []int {
	spared := random.IntN(3)
	switch wave {
	case 0:
		spared = (leader + 1 + random.IntN(2)) % 3
	case 1:
		spared = leader
	}
	return []int{(spared + 1) % 3, (spared + 2) % 3}
}

// terminateTogether sends SIGTERM to all processes before it waits for any. It returns the time until the last has exited.
func terminateTogether(t testing.TB, processes ...*processtest.Process) time.Duration {
	t.Helper()
	began := time.Now()
	for _, p := range processes {
		if err := p.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range processes {
		if err := p.Wait(); err != nil {
			t.Fatalf("a node has ended with %v after SIGTERM:\n%s", err, p.Tail())
		}
	}
	return time.Since(began)
}

// rescheduleTogether starts all nodes on new machines before it waits for any.
func (c *cloudCluster) rescheduleTogether(slots ...string) {
	c.T.Helper()
	for _, slot := range slots {
		c.assignNewMachine(slot, "join_key: join.key")
		c.Nodes[slot] = c.StartDaemon("msg=", "clavigerd-sim", slot+".yaml")
	}
	for _, slot := range slots {
		harness.Await(c.T, c.Nodes[slot], "msg=ready")
	}
}

// signAllowances signs enough consecutive statements for a number of moves, and submits none. One allows at most api.MaxMoves.
func (c *cloudCluster) signAllowances(moves int) (signed []api.AdminRequest) {
	c.T.Helper()
	seed, err := hex.DecodeString(strings.TrimSpace(texttest.ReadFile(c.T, filepath.Join(c.Dir, "operator.key"))))
	if err != nil {
		c.T.Fatal(err)
	}
	joinKey, err := api.ParseID(c.joinKey)
	if err != nil {
		c.T.Fatal(err)
	}
	status := c.queryStatus()
	for sequence := status.AdminSequence + 1; len(signed)*api.MaxMoves < moves; sequence++ {
		raw, err := api.NewAdmin(status.ClusterID, status.Epoch, sequence, &api.MovesAllowance{Key: joinKey, Allow: api.MaxMoves})
		if err != nil {
			c.T.Fatal(err)
		}
		signed = append(signed, api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, ed25519.NewKeyFromSeed(seed))})
	}
	return signed
}

func (c *cloudCluster) submitStatement(signed api.AdminRequest) {
	c.T.Helper()
	world, err := sim.OpenWorld(filepath.Join(c.Dir, "world.json"))
	if err != nil {
		c.T.Fatal(err)
	}
	file, err := clusterfile.Read(filepath.Join(c.Dir, "cluster.json"))
	if err != nil {
		c.T.Fatal(err)
	}
	cluster, err := client.New(client.Config{ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root()})
	if err != nil {
		c.T.Fatal(err)
	}
	defer cluster.Close()
	ctx, cancel := context.WithTimeout(c.T.Context(), harness.Timeout)
	defer cancel()
	if _, err := cluster.Operate(ctx, signed); err != nil {
		c.T.Fatalf("submit a statement that was signed in the setup: %v", err)
	}
}

// createSealingPolicy creates a policy that allows the program "orders", and returns its pin.
func (c *cloudCluster) createSealingPolicy() string {
	c.T.Helper()
	if out, err := exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", filepath.Join(c.Dir, "alice")).CombinedOutput(); err != nil {
		c.T.Fatalf("ssh-keygen: %v: %s", err, out)
	}
	c.Claviger("cluster", "team", "acme", "--member", "alice.pub", "--key", "operator.key", "--sim", "world.json")
	c.awaitNoLag()
	c.WriteFile("policy.yaml", c.Claviger("policy", "new", "acme/orders", "--approver", "alice.pub", "--allow", sim.App("orders").Constraint()))
	c.Claviger("policy", "propose", "policy.yaml", "--key", "alice", "--sim", "world.json")
	return c.Claviger("policy", "show", "acme/orders", "--pin", "--sim", "world.json")
}

// sealingCallers returns the calls of a program that uses package claviger. Seal needs the cluster once a second, and the others each time.
func (c *cloudCluster) sealingCallers(pin string) []*waveCaller {
	t := c.T
	t.Helper()
	open := func(ctx context.Context, machine string) (*claviger.Keys, error) {
		env := map[string]string{"CLAVIGER_SIM": filepath.Join(c.Dir, "world.json"), "CLAVIGER_MACHINE": machine}
		return workloadtest.OpenKeys(ctx, pin, "orders", env)
	}
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	keys, err := open(ctx, "shop")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { keys.Close() })
	firstKey, err := keys.Key(ctx, "db", 1)
	if err != nil {
		t.Fatal(err)
	}
	order := []byte("two chairs")
	firstBlob, err := keys.Seal(ctx, order, nil)
	if err != nil {
		t.Fatal(err)
	}

	checkUnseals := func(ctx context.Context, keys *claviger.Keys, blob []byte) error {
		got, err := keys.Unseal(ctx, blob, nil)
		if err == nil && !bytes.Equal(got, order) {
			return errors.New("a blob has other content than was sealed")
		}
		return err
	}
	sealAndUnseal := func(ctx context.Context) error {
		blob, err := keys.Seal(ctx, order, nil)
		if err != nil {
			return err
		}
		return checkUnseals(ctx, keys, blob)
	}
	requestKey := func(ctx context.Context) error {
		key, err := keys.Key(ctx, "db", 1)
		if err == nil && !bytes.Equal(key, firstKey) {
			return errors.New("the key has changed")
		}
		return err
	}
	startAndUnseal := func(ctx context.Context) error {
		started, err := open(ctx, "other")
		if err != nil {
			return err
		}
		return errors.Join(checkUnseals(ctx, started, firstBlob), started.Close())
	}
	return []*waveCaller{
		{name: "Seal and Unseal", gap: waveCallGap, call: sealAndUnseal},
		{name: "Key", gap: waveCallGap, call: requestKey},
		{name: "Open and Unseal", gap: 5 * waveCallGap, call: startAndUnseal},
	}
}
