//go:build linux && amd64

package ego

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
)

var execStop = regexp.MustCompile(`(?m)^ExecStop=/bin/sh -c '(.*)'$`)

// stopAsUnit runs the stop command of a daemon's unit as systemd would, for all enclaves at once. The map's keys are their folders.
// Each must have ended with exit code 0 when its command returns, because systemd then kills what is left.
func (s *site) stopAsUnit(daemon string, enclaves map[string]*process) {
	s.t.Helper()
	command := s.stopCommandOf(daemon)
	var commands sync.WaitGroup
	for folder, p := range enclaves {
		commands.Go(func() { s.runStopCommand(command, folder, p) })
	}
	commands.Wait()
	for _, p := range enclaves {
		s.expectCleanExit(p)
	}
}

func (s *site) stopCommandOf(daemon string) string {
	s.t.Helper()
	found := execStop.FindStringSubmatch(readSource(s.t, "deploy/ego/"+daemon+"/"+daemon+".service"))
	if found == nil {
		s.t.Fatalf("the unit of %s has no ExecStop with a shell command", daemon)
	}
	return strings.ReplaceAll(found[1], "$$", "$")
}

func (s *site) runStopCommand(command, folder string, p *process) {
	ctx, cancel := context.WithTimeout(s.t.Context(), harness.Timeout)
	defer cancel()
	stop := exec.CommandContext(ctx, "/bin/sh", "-c", command)
	stop.Env = append(os.Environ(), fmt.Sprint("MAINPID=", p.Cmd.Process.Pid), "STATE_DIRECTORY="+s.pathOf(folder))
	if out, err := stop.CombinedOutput(); err != nil {
		s.t.Errorf("the stop command of %s: %v\n%s", p.name, err, out)
	}
}

func (s *site) expectCleanExit(p *process) {
	s.t.Helper()
	s.killEnclave(p)
	if !p.Cmd.ProcessState.Success() {
		s.t.Fatalf("%s has ended with %v, want exit code 0", p.name, p.Cmd.ProcessState)
	}
}

// playMaintenanceWave stops the nodes a and b at once, and restarts them on other machines. Node c must release the key alone in
// between, and nobody signs.
func (s *site) playMaintenanceWave(nodes map[string]*process, key string) {
	s.t.Helper()
	began := time.Now()
	s.stopAsUnit("clavigerd", map[string]*process{"a": nodes["a"], "b": nodes["b"]})
	stopped := time.Now()
	if s.deriveKey("--timeout", "10s") != key {
		s.t.Error("node c alone returns a different key")
	}
	s.t.Logf("a and b stopped in %.1f s, and c then released the key in %.2f s", stopped.Sub(began).Seconds(), time.Since(stopped).Seconds())

	for _, slot := range []string{"a", "b"} {
		s.writeFile(slot+"/stop.once", "") // the unit's loop can leave one
		nodes[slot] = s.startManagedNodeOn(slot, "spare-"+slot)
	}
	for _, slot := range []string{"a", "b"} {
		harness.Await(s.t, &nodes[slot].Process, "msg=ready")
	}
	s.runClaviger("cluster", "status", "--sim", "world.json", "--wait", "3", "--timeout", harness.Timeout.String())
	moves := s.runClaviger("cluster", "moves", "--sim", "world.json")
	if strings.Count(moves, "from platform") != 2 {
		s.t.Errorf("want 'cluster moves' to list two moves, got:\n%s", moves)
	}
	s.t.Logf("both voted on other machines %.1f s after the stop began", time.Since(began).Seconds())
}

// playRebootOfAll stops all nodes at once, and starts each again when it has exited. The last must wait for another, and nobody signs.
func (s *site) playRebootOfAll(nodes map[string]*process, machines map[string]string, key string) {
	s.t.Helper()
	began := time.Now()
	command := s.stopCommandOf("clavigerd")
	stopped := make(chan string, len(nodes))
	for slot, p := range nodes {
		go func() {
			s.runStopCommand(command, slot, p)
			stopped <- slot
		}()
	}
	waited := false
	for range len(nodes) {
		slot := <-stopped
		s.expectCleanExit(nodes[slot])
		waited = waited || nodes[slot].Says("this node delays its stop")
		nodes[slot] = s.startManagedNodeOn(slot, machines[slot])
	}
	s.runClaviger("cluster", "status", "--sim", "world.json", "--wait", "3", "--timeout", harness.Timeout.String())
	if !waited || s.deriveKey("--timeout", "10s") != key {
		s.t.Errorf("want a node that has waited (%t), and the same key", waited)
	}
	s.t.Logf("all three nodes restarted, and voted again after %.1f s", time.Since(began).Seconds())
}
