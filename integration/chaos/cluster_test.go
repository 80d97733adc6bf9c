//go:build linux

package chaos

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/kds/state"
)

// This file configures, starts and stops the nodes of a chaos run, and watches their logs and exits for violations. doc.go defines the
// terms.

// chaosCluster is the cluster under test, with its directory and its network.
type chaosCluster struct {
	dir, bin   string
	network    *virtualSwitch
	slots      []*clusterSlot
	world      *sim.World
	id         api.ID
	violations *violationList

	clones           atomic.Int64 // alarms seen in logs
	refusedImpostors atomic.Int64 // refused admissions in the logs of impostors
	filled           atomic.Int64 // stores that stopped over a full disk
	mu               sync.Mutex
	rejoins          []time.Duration // from start to ready
	boots            int
}

// violationList collects violations; the first ends the run.
type violationList struct {
	mu    sync.Mutex
	list  []string
	first chan struct{} // closed by the first
}

func (c *violationList) reportf(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = append(c.list, fmt.Sprintf(format, args...))
	if len(c.list) == 1 {
		close(c.first)
	}
}

func (c *violationList) allMessages() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.list
}

// clusterSlot is a slot of the cluster. Its node runs on the home host, and clones and impostors run on the spare host.
type clusterSlot struct {
	name        string
	home, spare *nodeHost
	clock       string       // the file that sets the clock's offset
	cloned      atomic.Int64 // when the last clone started, in Unix seconds
}

// nodeHost is the network address, configuration and disk with which one process of a slot runs.
type nodeHost struct {
	cluster     *chaosCluster
	slot        *clusterSlot
	name        string
	namespace   *netNamespace
	config      string
	data        string
	api, admin  string
	disk        bool // data is a small disk
	proc        *boot
	mayEnd      atomic.Bool // a fault may cause a boot to exit before it is ready
	mustNotJoin atomic.Bool // the process is an impostor
}

// boot is one process of a node, from start to exit. The runner is a separate process without a testing.T, so it cannot call
// harness.Start, and uses the underlying processtest.Process.
type boot struct {
	processtest.Process
	host    *nodeHost
	n       int
	started time.Time
	killed  atomic.Bool
	ready   atomic.Bool
	stopped atomic.Bool // SIGSTOP
}

// readyMessage appears in the log of a boot that has become ready.
const readyMessage = "msg=ready "

const chaosDisk = 128 // MiB for each slot

// newChaosCluster creates the network, runs 'claviger sim init', and adapts its configurations for n slots. It starts no node.
func newChaosCluster(dir, bin string, n int, isolated bool) (*chaosCluster, error) {
	s := &chaosCluster{dir: dir, bin: bin, violations: &violationList{first: make(chan struct{})}}
	var err error
	if s.network, err = newVirtualSwitch(isolated); err != nil {
		return nil, err
	}
	for _, sub := range []string{"logs", "clock", "data", "saved"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			return nil, err
		}
	}
	if err := runCommand(filepath.Join(bin, "claviger"), "sim", "init", dir); err != nil {
		return nil, err
	}
	if s.world, err = sim.OpenWorld(filepath.Join(dir, "world.json")); err != nil {
		return nil, err
	}
	for i := range n {
		if err := s.addSlot(i); err != nil {
			return nil, err
		}
	}
	for i := range s.slots {
		if err := s.configureSlot(i); err != nil {
			return nil, err
		}
	}
	if isolated {
		s.network.findTC(s.slots[0].home.namespace)
	}
	return s, nil
}

func (s *chaosCluster) addSlot(i int) error {
	slot := &clusterSlot{name: string(rune('a' + i))}
	slot.clock = filepath.Join(s.dir, "clock", slot.name)
	for _, name := range []string{slot.name, slot.name + "-clone"} {
		port := byte(1 + i)
		if name != slot.name {
			port += 50
		}
		p, err := s.network.addNamespace(port)
		if err != nil {
			return err
		}
		e := &nodeHost{cluster: s, slot: slot, name: name, namespace: p, config: filepath.Join(s.dir, name+".yaml"), data: filepath.Join(s.dir, "data", name),
			api: p.addressAt(chaosAPI), admin: p.addressAt(chaosAdmin)}
		if err := os.MkdirAll(e.data, 0o700); err != nil {
			return err
		}
		if s.network.isolated {
			if err := mountSmallDisk(e.data, chaosDisk); err != nil {
				return err
			}
			e.disk = true
		}
		if slot.home == nil {
			slot.home = e
		} else {
			slot.spare = e
		}
	}
	s.slots = append(s.slots, slot)
	return nil
}

// configureSlot writes two configurations for each host of a slot: one with the slot's machine, and one with an impostor's.
func (s *chaosCluster) configureSlot(i int) error {
	slot := s.slots[i]
	base := "b.yaml"
	if i == 0 {
		base = "a.yaml"
	}
	raw, err := os.ReadFile(filepath.Join(s.dir, base))
	if err != nil {
		return err
	}
	var join, endpoints []string
	for _, other := range s.slots {
		if other != slot {
			join = append(join, other.home.namespace.addressAt(chaosPeer))
			endpoints = append(endpoints, other.home.api)
		}
	}
	for _, e := range []*nodeHost{slot.home, slot.spare} {
		for _, machine := range []string{"kds-" + slot.name, "evil-" + slot.name} {
			if err := s.writeConfig(e, raw, machine, join, endpoints, i); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *chaosCluster) writeConfig(e *nodeHost, template []byte, machine string, join, endpoints []string, i int) error {
	var c map[string]any
	if err := yaml.Unmarshal(template, &c); err != nil {
		return err
	}
	c["slot"] = e.slot.name
	c["listen"] = map[string]any{"peer": e.namespace.addressAt(chaosPeer), "api": e.api, "admin": e.admin}
	c["data"] = e.data
	c["archive"] = []string{"file", "bolt"}[i%2]
	c["join"] = join
	c["log"] = map[string]any{"level": "info", "format": "text"}
	c["sim"] = map[string]any{"world": "world.json", "machine": machine, "clock": e.slot.clock, "quote_time": chaosQuote.String()}
	if genesis, ok := c["genesis"].(map[string]any); ok {
		genesis["endpoints"] = endpoints
	}
	name := e.config
	if machine != "kds-"+e.slot.name {
		name = strings.TrimSuffix(name, ".yaml") + "-evil.yaml"
	}
	raw, err := yaml.Marshal(c)
	if err != nil {
		return err
	}
	return os.WriteFile(name, raw, 0o600)
}

// bootstrapNodes starts the first node with --genesis and the others after it, and waits for all of them.
func (s *chaosCluster) bootstrapNodes(limit time.Duration) error {
	for i, slot := range s.slots {
		var args []string
		if i == 0 {
			args = []string{"--genesis"}
		}
		if err := slot.home.startNode(args...); err != nil {
			return err
		}
		if err := slot.home.proc.Await(limit, readyMessage); err != nil {
			return fmt.Errorf("node %s: %w", slot.name, err)
		}
	}
	var file struct {
		ClusterID api.ID `json:"cluster_id"`
	}
	raw, err := os.ReadFile(filepath.Join(s.dir, "cluster.json"))
	if err == nil {
		err = json.Unmarshal(raw, &file)
	}
	s.id = file.ClusterID
	return err
}

// startNode starts a boot.
func (e *nodeHost) startNode(args ...string) error { return e.startWith(e.config, args...) }

func (e *nodeHost) startWith(config string, args ...string) error {
	if e.isRunning() {
		return fmt.Errorf("%s runs already", e.name)
	}
	e.cluster.mu.Lock()
	e.cluster.boots++
	n := e.cluster.boots
	e.cluster.mu.Unlock()
	log, err := os.Create(filepath.Join(e.cluster.dir, "logs", fmt.Sprintf("%04d-%s.log", n, e.name)))
	if err != nil {
		return err
	}
	b := &boot{host: e, n: n, started: time.Now()}
	b.Cmd = exec.Command(filepath.Join(e.cluster.bin, "clavigerd-sim"), append(args, config)...)
	b.Cmd.Dir, b.Cmd.Stdout = e.cluster.dir, io.Discard
	b.Cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // plain mode has no PID namespace that would kill it with the runner
	b.OnLine = func(line string) { b.handleLogLine(line, log) }
	b.OnExit = func(err error) {
		log.Close()
		b.checkExit(err)
	}
	if err := b.StartWith(func() error { return e.namespace.runInside(b.Cmd.Start) }); err != nil {
		return err
	}
	e.proc = b
	return nil
}

// handleLogLine saves a line of the node's log, counts expected events, and reports crashes and admitted impostors as violations.
func (b *boot) handleLogLine(text string, log io.Writer) {
	fmt.Fprintln(log, text)
	s := b.host.cluster
	switch {
	case strings.Contains(text, readyMessage) && !b.ready.Swap(true):
		if b.host.mustNotJoin.Load() {
			s.violations.reportf("%s is ready: a machine that the slot does not belong to was admitted", b.host.name)
		}
		s.mu.Lock()
		s.rejoins = append(s.rejoins, time.Since(b.started))
		s.mu.Unlock()
	case strings.Contains(text, "CLONE ALARM"):
		s.clones.Add(1)
	case b.host.mustNotJoin.Load() && strings.Contains(text, "admission refused"):
		s.refusedImpostors.Add(1)
	case strings.Contains(text, `msg="the Raft store is stopping after a fatal error"`):
		s.filled.Add(1)
		if !strings.Contains(text, syscall.ENOSPC.Error()) {
			s.violations.reportf("boot %d of %s: %s", b.n, b.host.name, text)
		}
	case strings.HasPrefix(text, "panic:"), strings.HasPrefix(text, "fatal error:"), strings.Contains(text, "DATA RACE"), strings.HasPrefix(text, "SIG"):
		s.violations.reportf("boot %d of %s: %s", b.n, b.host.name, text)
	}
}

// reportsSuperseded reports whether the text states that a newer boot has taken the slot. There are two errors for that: a member detects it
// itself, and a joining node learns it from the leader.
func reportsSuperseded(text string) bool {
	return strings.Contains(text, node.ErrSuperseded.Error()) || strings.Contains(text, state.ErrSuperseded.Error())
}

// checkExit reports a violation unless the test killed the process, or an injected fault explains its exit.
func (b *boot) checkExit(err error) {
	if b.killed.Load() {
		return
	}
	text := b.Tail()
	switch {
	case reportsSuperseded(text) && time.Now().Unix()-b.host.slot.cloned.Load() < 300:
	case b.host.mustNotJoin.Load():
	case !b.ready.Load() && b.host.mayEnd.Load():
	default:
		b.host.cluster.violations.reportf("boot %d of %s ended by itself (ready: %t): %v\n%s", b.n, b.host.name, b.ready.Load(), err, text)
	}
}

// isRunning reports whether the host has a process, even a suspended one.
func (e *nodeHost) isRunning() bool { return e.proc != nil && e.proc.Lives() }

func (e *nodeHost) isReady() bool { return e.isRunning() && e.proc.ready.Load() }

// killNode sends SIGKILL to the host's process, if there is one.
func (e *nodeHost) killNode() {
	if !e.isRunning() {
		return
	}
	e.proc.killed.Store(true)
	e.proc.Kill()
}

// stopNode sends SIGTERM, and kills the process if it has not exited within the limit.
func (e *nodeHost) stopNode(limit time.Duration) {
	if !e.isRunning() {
		return
	}
	e.proc.killed.Store(true)
	_ = e.proc.Cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-e.proc.Done():
	case <-time.After(limit):
		e.killNode()
	}
}

// suspendNode sends SIGSTOP. resumeNode undoes it.
func (e *nodeHost) suspendNode() {
	if e.isRunning() && !e.proc.stopped.Swap(true) {
		_ = e.proc.Cmd.Process.Signal(syscall.SIGSTOP)
	}
}

func (e *nodeHost) resumeNode() {
	if e.isRunning() && e.proc.stopped.Swap(false) {
		_ = e.proc.Cmd.Process.Signal(syscall.SIGCONT)
	}
}

// killNodes kills all processes.
func (s *chaosCluster) killNodes() {
	for _, slot := range s.slots {
		slot.home.killNode()
		slot.spare.killNode()
	}
}

// setClock sets the host's clock of a slot, relative to the right time.
func (slot *clusterSlot) setClock(offset time.Duration) error {
	return os.WriteFile(slot.clock, fmt.Append(nil, int64(offset/time.Second)), 0o600)
}

// countInLogs counts a text in the logs of all boots. Unlike a metric, a log survives a kill.
func (s *chaosCluster) countInLogs(text string) (count int, err error) {
	files, err := filepath.Glob(filepath.Join(s.dir, "logs", "*.log"))
	for _, file := range files {
		log, err := os.ReadFile(file)
		if err != nil {
			return 0, err
		}
		count += strings.Count(string(log), text)
	}
	return count, err
}
