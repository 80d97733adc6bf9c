//go:build linux

package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/integration/internal/workloadtest"
)

// This file has the maintenance wave, in which a majority of the nodes stops, and the reboot of all nodes. Each is the only fault of
// its round, because a node that is cut off cannot give up its vote, and the cluster would then be lost.

const (
	waveKind     = "wave"
	wavePeriod   = 6                // in rounds; the first round is a wave
	waveStopTime = 30 * time.Second // until a stopping node is killed

	rebootKind     = "reboot"
	rebootRound    = 4               // of each wavePeriod
	rebootStopTime = 2 * time.Minute // longer than a node's wait for its successor
)

// waveCounts shows what the waves of a run have reached.
type waveCounts struct {
	departures int // nodes that had no vote after their clean stop
	loneVoters int // waves that left one voter
}

// isWaveDue reports whether a round is a wave. Rounds count from 1.
func (n *nemesis) isWaveDue(round int) bool {
	if n.only != nil && !slices.Contains(n.only, waveKind) {
		return false
	}
	return round%wavePeriod == 1 || len(n.only) == 1
}

// isRebootDue is like isWaveDue, for a reboot of all nodes.
func (n *nemesis) isRebootDue(round int) bool {
	if n.only != nil && !slices.Contains(n.only, rebootKind) {
		return false
	}
	return round%wavePeriod == rebootRound || len(n.only) == 1
}

// injectReboot stops all nodes within two seconds, and starts each again up to three seconds after it has exited.
func (n *nemesis) injectReboot() error {
	n.victims = slices.Clone(n.cluster.slots)
	n.wild = false
	n.injected = []string{rebootKind}
	n.counts[rebootKind]++

	dueToStart := make(chan *clusterSlot, len(n.victims))
	for _, slot := range n.victims {
		delay := time.Duration(n.rand.IntN(2000)) * time.Millisecond
		away := time.Duration(n.rand.IntN(3000)) * time.Millisecond
		time.AfterFunc(delay, func() {
			slot.home.stopNode(rebootStopTime)
			time.AfterFunc(away, func() { dueToStart <- slot })
		})
	}
	var errs []error
	for range n.victims {
		slot := <-dueToStart
		errs = append(errs, slot.home.pruneDisk(), slot.home.startNode())
	}
	return errors.Join(errs...)
}

// injectWave stops a majority of the nodes in the same instant. Sometimes one of them has crashed before. healAll restarts them.
func (n *nemesis) injectWave() error {
	slots := slices.Clone(n.cluster.slots)
	n.rand.Shuffle(len(slots), func(i, j int) { slots[i], slots[j] = slots[j], slots[i] })
	remaining := 1 + n.rand.IntN(len(slots)/2)
	n.victims = slots[remaining:]
	n.wild = false
	n.injected = []string{waveKind}
	n.counts[waveKind]++

	leavers := n.victims
	if n.rand.IntN(3) == 0 {
		leavers[0].home.killNode()
		n.injected = []string{fmt.Sprintf("%s, %v after a crash of %s", waveKind, n.sleepBetween(0, 3000), leavers[0].name)}
		leavers = leavers[1:]
	}
	var stops sync.WaitGroup
	for _, slot := range leavers {
		stops.Go(func() { slot.home.stopNode(waveStopTime) })
	}
	stops.Wait()
	return n.countDepartures(slots[0], leavers)
}

// countDepartures asks a remaining node for the voters. None of the leavers may be among them.
func (n *nemesis) countDepartures(remaining *clusterSlot, leavers []*clusterSlot) error {
	cl, err := n.cluster.clientOf("shop-inspector", workloadtest.OrdersImage, remaining.home.api)
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(context.Background(), chaosServeLimit)
	defer cancel()
	c, err := cl.Cluster(ctx)
	if err != nil {
		return fmt.Errorf("after the stop of %s, ask %s for the voters: %w", n.victimNames(), remaining.name, err)
	}
	for _, m := range c.Members {
		if !slices.ContainsFunc(leavers, func(s *clusterSlot) bool { return s.name == m.Slot }) {
			continue
		}
		if m.Voter {
			return fmt.Errorf("%s has stopped cleanly, and still has its vote", m.Slot)
		}
		n.waves.departures++
	}
	if len(c.Voters) == 1 {
		n.waves.loneVoters++
	}
	return nil
}
