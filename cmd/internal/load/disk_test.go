//go:build linux

package load

import (
	"context"
	"errors"
	"flag"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/tiles"
)

const leavesInMiB = 1 << 20 / 32

// The disk has 96 MiB for the Raft log and the leaves. A compaction also needs the old and the new snapshot, each with 32 MiB of trails.
const mountOptions = "size=160m,mode=700"

var allowances = flag.Int("load.allowances", 10, "how many times the leaves exceed their allowance")

// Nodes with small disks prune the published leaves of the transparency log, commit a revocation while the disks are full, and
// recover without a restart.
func TestClusterOutlivesItsDisks(t *testing.T) {
	testtier.Release(t)
	s := newSite(t, "limits: {leaves_mib: 1, reserve_mib: 1}")
	for _, slot := range slots {
		dir := s.pathOf("data/" + slot)
		if err := errors.Join(os.MkdirAll(dir, 0o700), syscall.Mount("tmpfs", dir, "tmpfs", 0, mountOptions)); err != nil {
			t.Skip("no small file system can be mounted here:", err)
		}
		t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	}
	cluster := must(s.bootstrapCluster().admin.Cluster(t.Context()))
	var clients [policyCount - 1]*client.Client // the last policy is revoked
	var policies [len(clients)]string
	for i := range clients {
		clients[i], policies[i] = s.openWorkload(i, client.Config{})
	}
	getKey := func(i int, timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, _, err := clients[i%len(clients)].Key(ctx, api.KeyRequest{Constraint: policies[i%len(clients)], Name: "db", Purpose: "aes-256", Held: true, Newest: true})
		return err
	}
	getKeys := func(count int) { inParallel(count, 256, func(i int) { panicOnError(getKey(i, waitTimeout)) }) }
	publisher := &tiles.Publisher{ClusterID: cluster.ClusterID, IdentityKey: cluster.IdentityKey, Dir: t.TempDir()}
	var sources []tiles.Node
	for node := range s.nodes {
		sources = append(sources, s.openClient(client.Config{Endpoints: []string{s.apiAddress(node)}, NoMembers: true}))
	}
	publish := func() int64 { return must(publisher.Publish(t.Context(), sources)).Size }

	// Publish during and after each batch of key releases. A batch fills half of the leaves' allowance.
	for range 2 * *allowances {
		var both sync.WaitGroup
		both.Go(func() { publish() })
		getKeys(leavesInMiB / 2)
		both.Wait()
		publish()
	}
	for node, slot := range slots {
		files, oldest := len(must(os.ReadDir(s.pathOf("data/"+slot+"/leaves")))), s.sumMetric(node, "claviger_node_leaves_oldest")
		t.Logf("%d leaves are published; node %s has %d files of 256 KiB, from leaf %.0f on", publish(), slot, files, oldest)
		if files > 5 || oldest == 0 || publish() < int64(*allowances*leavesInMiB) {
			t.Error("the node keeps too many leaves, or too few are published")
		}
	}

	// All disks fill up under load.
	var refusal atomic.Pointer[error]
	var load sync.WaitGroup
	for i := range 32 {
		load.Go(func() {
			for refusal.Load() == nil {
				err := getKey(i, 3*time.Second)
				diskFull := err != nil && strings.Contains(err.Error(), "is full")
				if diskFull || t.Context().Err() != nil {
					refusal.Store(&err)
				}
			}
		})
	}
	free := s.fillDisks(slots...)
	s.waitUntil("a refusal", func() bool { return refusal.Load() != nil })
	load.Wait()
	s.revokePolicy(policyCount - 1)
	t.Logf("with full disks a revocation is committed, and a key request gets: %.150v", *refusal.Load())
	free()
	getKeys(100)

	// One disk fills up, and the others go on until its reserve is gone.
	free = s.fillDisks("c")
	s.waitUntil("the end of the reserve", func() bool { getKeys(1000); return s.sumMetric(2, "claviger_node_disk_reserve_bytes") == 0 })
	getKeys(2000)
	free()
	size := publish()
	for node := range s.nodes {
		s.waitUntil("the return of node "+slots[node], func() bool {
			return s.sumMetric(node, "claviger_ready") == 1 && s.sumMetric(node, "claviger_node_leaves ") >= float64(size)
		})
	}
	t.Logf("all nodes are ready in epoch %d, without a restart; %d leaves are published", must(s.admin.Cluster(t.Context())).Epoch, size)
}

// fillDisks takes all free space of the nodes' disks, again and again, until free is called.
func (s *site) fillDisks(slots ...string) (free func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var fillers sync.WaitGroup
	for _, slot := range slots {
		filler := must(os.Create(s.pathOf("data/" + slot + "/filler")))
		fillers.Go(func() {
			defer os.Remove(filler.Name())
			defer filler.Close()
			for block := make([]byte, 1<<20); ctx.Err() == nil; {
				if _, err := filler.Write(block); err != nil {
					_ = pause.For(ctx, 10*time.Millisecond)
				}
			}
		})
	}
	return func() { cancel(); fillers.Wait() }
}
