//go:build linux

package images

import (
	"fmt"
	"strings"
	"time"
)

// playMaintenanceWave presses the power buttons of two nodes at once, and boots them on other machines with their disks and addresses.
// The third must release the key alone in between, and nobody signs.
func (w *lifecycle) playMaintenanceWave() {
	stopping := []string{"a", "b"}
	requests := w.startScript(fmt.Sprintf(steadyRequests, w.key))
	requests.waitFor(`(?m)^1$`) // the first has succeeded

	pressed := time.Now()
	for _, slot := range stopping {
		w.nodes[slot].runInMonitor("system_powerdown")
	}
	for _, slot := range stopping {
		w.nodes[slot].awaitPowerOff()
		w.nodes[slot].waitFor(`clavigerd has stopped, with exit code 0`)
	}
	w.addToTranscript("# kds-a and kds-b are off %v after their power buttons", time.Since(pressed).Round(100*time.Millisecond))
	w.checkKey()
	w.addToTranscript("# kds-c has released the key alone")

	for _, slot := range stopping {
		w.nodes[slot].hardware.host = "spare-" + slot
		w.bootAgain(slot)
	}
	for _, slot := range stopping {
		w.nodes[slot].awaitState("ready", nodeIsReady)
	}
	w.endSteadyRequests(requests)
	w.checkCluster()
	if moves := w.runCommand("claviger cluster moves --cluster cluster.json"); strings.Count(moves, "from platform") != 2 {
		w.t.Fatal("want 'cluster moves' to list two moves")
	}
}

// playRebootOfAll presses the power buttons of all nodes at once, and boots each again when it is off. The last must stay on until
// another has taken over. No request fails, and nobody signs.
func (w *lifecycle) playRebootOfAll() {
	requests := w.startScript(fmt.Sprintf(steadyRequests, w.key))
	requests.waitFor(`(?m)^1$`) // the first has succeeded

	pressed := time.Now()
	off := make(chan string, len(w.nodes))
	for slot, node := range w.nodes {
		node.runInMonitor("system_powerdown")
		go func() {
			<-node.Done()
			off <- slot
		}()
	}
	for range len(w.nodes) {
		select {
		case slot := <-off:
			w.nodes[slot].waitFor(`clavigerd has stopped, with exit code 0`)
			w.addToTranscript("# kds-%s is off after %v", slot, time.Since(pressed).Round(100*time.Millisecond))
			w.bootAgain(slot)
		case <-time.After(5 * time.Minute):
			w.t.Fatal("a node ignores the power button")
		}
	}
	for _, node := range w.nodes {
		node.awaitState("ready", nodeIsReady)
	}
	w.endSteadyRequests(requests)
	w.checkCluster()
	w.checkKey()
}
