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

// site is the cluster under test, with its directory and its network.
type site struct {
	dir, bin string
	fabric   *fabric
	slots    []*slotHome
	world    *sim.World
	cluster  api.ID
	broken   *complaints

	clones  atomic.Int64 // alarms seen in logs
	shown   atomic.Int64 // refused admissions in the logs of impostors
	filled  atomic.Int64 // stores that stopped over a full disk
	mu      sync.Mutex
	rejoins []time.Duration // from start to ready
	boots   int
}

// complaints collects violations; the first ends the run.
type complaints struct {
	mu    sync.Mutex
	list  []string
	first chan struct{} // closed by the first
}

func (c *complaints) add(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = append(c.list, fmt.Sprintf(format, args...))
	if len(c.list) == 1 {
		close(c.first)
	}
}

func (c *complaints) all() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.list
}

// slotHome is a slot of the cluster. Its node runs on the home host, and clones and impostors run on the spare host.
type slotHome struct {
	name        string
	home, spare *seat
	clock       string       // the file that sets the clock's offset
	cloned      atomic.Int64 // when the last clone started, in Unix seconds
}

// seat is the network address, configuration and disk with which one process of a slot runs.
type seat struct {
	site        *site
	slot        *slotHome
	name        string
	place       *place
	config      string
	data        string
	api, admin  string
	disk        bool // data is a small disk
	proc        *boot
	mayEnd      atomic.Bool // a fault may cause a boot to exit before it is ready
	mustNotJoin atomic.Bool // the process is an impostor
}

// boot is one process of a node, from start to exit.
type boot struct {
	processtest.Process
	seat    *seat
	n       int
	started time.Time
	killed  atomic.Bool
	ready   atomic.Bool
	stopped atomic.Bool // SIGSTOP
}

const chaosDisk = 128 // MiB for each slot

// newSite creates the network, runs 'claviger sim init', and adapts its configurations for n slots. It starts no node.
func newSite(dir, bin string, n int, isolated bool) (*site, error) {
	s := &site{dir: dir, bin: bin, broken: &complaints{first: make(chan struct{})}}
	var err error
	if s.fabric, err = newFabric(isolated); err != nil {
		return nil, err
	}
	for _, sub := range []string{"logs", "clock", "data", "saved"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			return nil, err
		}
	}
	if err := chaosCommand(filepath.Join(bin, "claviger"), "sim", "init", dir); err != nil {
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
		if err := s.configure(i); err != nil {
			return nil, err
		}
	}
	if isolated {
		s.fabric.findTC(s.slots[0].home.place)
	}
	return s, nil
}

func (s *site) addSlot(i int) error {
	slot := &slotHome{name: string(rune('a' + i))}
	slot.clock = filepath.Join(s.dir, "clock", slot.name)
	for _, name := range []string{slot.name, slot.name + "-clone"} {
		port := byte(1 + i)
		if name != slot.name {
			port += 50
		}
		p, err := s.fabric.place(port)
		if err != nil {
			return err
		}
		e := &seat{site: s, slot: slot, name: name, place: p, config: filepath.Join(s.dir, name+".yaml"), data: filepath.Join(s.dir, "data", name),
			api: p.at(chaosAPI), admin: p.at(chaosAdmin)}
		if err := os.MkdirAll(e.data, 0o700); err != nil {
			return err
		}
		if s.fabric.isolated {
			if err := smallDisk(e.data, chaosDisk); err != nil {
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

// configure writes two configurations for each host of a slot: one with the slot's machine, and one with an impostor's.
func (s *site) configure(i int) error {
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
			join = append(join, other.home.place.at(chaosPeer))
			endpoints = append(endpoints, other.home.api)
		}
	}
	for _, e := range []*seat{slot.home, slot.spare} {
		for _, machine := range []string{"kds-" + slot.name, "evil-" + slot.name} {
			if err := s.writeConfig(e, raw, machine, join, endpoints, i); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *site) writeConfig(e *seat, template []byte, machine string, join, endpoints []string, i int) error {
	var c map[string]any
	if err := yaml.Unmarshal(template, &c); err != nil {
		return err
	}
	c["slot"] = e.slot.name
	c["listen"] = map[string]any{"peer": e.place.at(chaosPeer), "api": e.api, "admin": e.admin}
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

// found starts the first node with --genesis and the others after it, and waits for all of them.
func (s *site) found(limit time.Duration) error {
	for i, slot := range s.slots {
		var args []string
		if i == 0 {
			args = []string{"--genesis"}
		}
		if err := slot.home.start(args...); err != nil {
			return err
		}
		if err := slot.home.awaitReady(limit); err != nil {
			return err
		}
	}
	var file struct {
		ClusterID api.ID `json:"cluster_id"`
	}
	raw, err := os.ReadFile(filepath.Join(s.dir, "cluster.json"))
	if err == nil {
		err = json.Unmarshal(raw, &file)
	}
	s.cluster = file.ClusterID
	return err
}

// start starts a boot.
func (e *seat) start(args ...string) error { return e.startWith(e.config, args...) }

func (e *seat) startWith(config string, args ...string) error {
	if e.lives() {
		return fmt.Errorf("%s runs already", e.name)
	}
	e.site.mu.Lock()
	e.site.boots++
	n := e.site.boots
	e.site.mu.Unlock()
	log, err := os.Create(filepath.Join(e.site.dir, "logs", fmt.Sprintf("%04d-%s.log", n, e.name)))
	if err != nil {
		return err
	}
	b := &boot{seat: e, n: n, started: time.Now()}
	b.Cmd = exec.Command(filepath.Join(e.site.bin, "clavigerd-sim"), append(args, config)...)
	b.Cmd.Dir, b.Cmd.Stdout = e.site.dir, io.Discard
	b.Cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // plain mode has no PID namespace that would kill it with the runner
	b.OnLine = func(line string) { b.line(line, log) }
	b.OnExit = func(err error) {
		log.Close()
		b.judge(err)
	}
	if err := b.StartWith(func() error { return e.place.do(b.Cmd.Start) }); err != nil {
		return err
	}
	e.proc = b
	return nil
}

// line saves a line of the node's log, counts expected events, and reports crashes and admitted impostors as violations.
func (b *boot) line(text string, log io.Writer) {
	fmt.Fprintln(log, text)
	s := b.seat.site
	switch {
	case strings.Contains(text, "msg=ready ") && !b.ready.Swap(true):
		if b.seat.mustNotJoin.Load() {
			s.broken.add("%s is ready: a machine that the slot does not belong to was admitted", b.seat.name)
		}
		s.mu.Lock()
		s.rejoins = append(s.rejoins, time.Since(b.started))
		s.mu.Unlock()
	case strings.Contains(text, "CLONE ALARM"):
		s.clones.Add(1)
	case b.seat.mustNotJoin.Load() && strings.Contains(text, "admission refused"):
		s.shown.Add(1)
	case strings.Contains(text, `msg="the Raft store is stopping after a fatal error"`):
		s.filled.Add(1)
		if !strings.Contains(text, syscall.ENOSPC.Error()) {
			s.broken.add("boot %d of %s: %s", b.n, b.seat.name, text)
		}
	case strings.HasPrefix(text, "panic:"), strings.HasPrefix(text, "fatal error:"), strings.Contains(text, "DATA RACE"), strings.HasPrefix(text, "SIG"):
		s.broken.add("boot %d of %s: %s", b.n, b.seat.name, text)
	}
}

// saysSuperseded reports whether the text states that a newer boot has taken the slot. There are two errors for that: a member detects it
// itself, and a joining node learns it from the leader.
func saysSuperseded(text string) bool {
	return strings.Contains(text, node.ErrSuperseded.Error()) || strings.Contains(text, state.ErrSuperseded.Error())
}

// judge reports a violation unless the test killed the process, or an injected fault explains its exit.
func (b *boot) judge(err error) {
	if b.killed.Load() {
		return
	}
	text := b.Tail()
	switch {
	case saysSuperseded(text) && time.Now().Unix()-b.seat.slot.cloned.Load() < 300:
	case b.seat.mustNotJoin.Load():
	case !b.ready.Load() && b.seat.mayEnd.Load():
	default:
		b.seat.site.broken.add("boot %d of %s ended by itself (ready: %t): %v\n%s", b.n, b.seat.name, b.ready.Load(), err, text)
	}
}

// lives reports whether the host has a process, even a suspended one.
func (e *seat) lives() bool { return e.proc != nil && e.proc.Lives() }

func (e *seat) isReady() bool { return e.lives() && e.proc.ready.Load() }

func (e *seat) awaitReady(limit time.Duration) error {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if e.isReady() {
			return nil
		}
		if !e.lives() {
			return fmt.Errorf("%s ended before it was ready:\n%s", e.name, e.proc.Tail())
		}
	}
	return fmt.Errorf("%s is not ready after %v:\n%s", e.name, limit, e.proc.Tail())
}

// kill sends SIGKILL to the host's process, if there is one.
func (e *seat) kill() {
	if !e.lives() {
		return
	}
	e.proc.killed.Store(true)
	e.proc.Kill()
}

// stop sends SIGTERM, and kills the process if it has not exited within the limit.
func (e *seat) stop(limit time.Duration) {
	if !e.lives() {
		return
	}
	e.proc.killed.Store(true)
	_ = e.proc.Cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-e.proc.Done():
	case <-time.After(limit):
		e.kill()
	}
}

// freeze sends SIGSTOP. resumeNode undoes it.
func (e *seat) freeze() {
	if e.lives() && !e.proc.stopped.Swap(true) {
		_ = e.proc.Cmd.Process.Signal(syscall.SIGSTOP)
	}
}

func (e *seat) thaw() {
	if e.lives() && e.proc.stopped.Swap(false) {
		_ = e.proc.Cmd.Process.Signal(syscall.SIGCONT)
	}
}

// close kills all processes.
func (s *site) close() {
	for _, slot := range s.slots {
		slot.home.kill()
		slot.spare.kill()
	}
}

// setClock sets the host's clock of a slot, relative to the right time.
func (slot *slotHome) setClock(offset time.Duration) error {
	return os.WriteFile(slot.clock, fmt.Append(nil, int64(offset/time.Second)), 0o600)
}

// countInLogs counts a text in the logs of all boots. Unlike a metric, a log survives a kill.
func (s *site) countInLogs(text string) (count int, err error) {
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
