//go:build linux

package lifecycle

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// yearWorld is the fixture of the key lifecycle tests: a simulated cloud with three key nodes, a database and workloads. It records which
// role runs each command. doc.go defines the terms.
type yearWorld struct {
	*testcluster.Cluster
	server   *postgrestest.Server
	release  string       // suffix of an earlier release's programs; empty for the current sources
	kind     enclave.Kind // of apps and function hosts
	vm       enclave.Kind // of nodes and guests
	firmware uint16

	endorsement string // the file that announces a pending firmware update; usually empty
	version     int    // of the workloads' images
	tenants     []*tenant

	slots       map[string]*nodeSlot
	nodeVersion int
	joinKey     string // the public key; if empty, nodes cannot be rescheduled
	moves       int    // how often a node was rescheduled
	generation  int    // of the cluster's root secrets

	signing sync.Mutex // approvers sign one statement at a time

	mu     sync.Mutex
	serial int
	acts   []act
}

// nodeSlot says where a node runs.
type nodeSlot struct{ peer, api, admin, machine, data string }

var yearSlots = []string{"a", "b", "c"}

// tenant is a group of workloads that share one policy, or have none.
type tenant struct {
	name            string
	policy          string // POLICY:<id>; empty: keys belong to the images
	users           []*column
	counter, oldest int // the newest and the oldest live version of the policy's keys
}

func (n *tenant) policyName() string { return "acme/" + n.name }

// newYearWorld bootstraps a cluster in TDX guests. release is the suffix of an earlier release's programs. If it is empty, the cluster runs
// the current sources, and gets a join key.
func newYearWorld(t *testing.T, release string) *yearWorld {
	t.Helper()
	return newYearWorldOn(t, release, enclave.TDX)
}

// newYearWorldOn puts all nodes and workloads into VMs of one kind: TDX or NitroTPM.
func newYearWorldOn(t *testing.T, release string, vm enclave.Kind) *yearWorld {
	t.Helper()
	needYearPrograms(t)
	y := &yearWorld{
		Cluster: testcluster.NewEmpty(t), server: postgrestest.Start(t, "max_connections=200"),
		release: release, kind: vm, vm: vm, version: 1, nodeVersion: 1, generation: 1, slots: map[string]*nodeSlot{},
	}
	y.Env = append(os.Environ(), "CLAVIGER_SIM=world.json", "PATH="+y.wrapCryptsetup()+":"+os.Getenv("PATH"))
	create := []string{"sim", "init", ".", "--port", fmt.Sprint(testcluster.ReservePorts(t))}
	if y.onAWS() {
		create = append(create, "--aws")
	}
	y.must(create...)
	for _, slot := range yearSlots {
		file := filepath.Join(y.Dir, slot+".yaml")
		y.slots[slot] = &nodeSlot{
			peer: texttest.ReadSetting(t, file, "peer: "), api: texttest.ReadSetting(t, file, "api: "), admin: texttest.ReadSetting(t, file, "admin: "),
			machine: "kds-" + slot, data: "data/" + slot,
		}
	}
	y.EditConfig("a", "open_slots: 9", "open_slots: 2")
	y.Nodes["a"] = y.StartDaemon("msg=ready", "clavigerd-sim"+release, "--genesis", "a.yaml")
	if release == "" {
		y.joinKey = y.field("public_key", "cluster", "operator-key", "--out", "join.key")
		y.must("cluster", "moves", "--by", y.joinKey, "--allow", "100", "--key", "operator.key")
	} else {
		y.kind = enclave.SGX // the simulator of 0.7.0 has apps and function hosts in no other kind
	}
	y.bootNode("b")
	y.bootNode("c")
	y.must("sim", "quote", "--machine", "laptop", "--image", "any", "--out", "any.bin", "--root-out", "root.pem")
	for _, key := range []string{"approver", "writer"} {
		_, err := y.program(nil, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
		y.check(err)
	}
	y.must("cluster", "team", "acme", "--member", "approver.pub", "--policies", "3", "--key", "operator.key")
	return y
}

func (y *yearWorld) onAWS() bool { return y.vm == enclave.NitroTPM }

// buildDiary makes the app in testdata/diary available as the command "diary".
func buildDiary(t testing.TB) {
	t.Helper()
	harness.Program{Package: "./integration/lifecycle/testdata/diary"}.Install(t, "diary")
}

func needYearPrograms(t *testing.T) {
	t.Helper()
	for _, name := range []string{"cryptsetup", "ssh-keygen"} {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("SKIPPED: %s is not installed", name)
		}
	}
	harness.Command(t, "claviger-fn-sim")
	buildDiary(t)
}

func (y *yearWorld) check(err error) {
	y.T.Helper()
	if err != nil {
		y.T.Fatal(err)
	}
}

// unique returns the prefix with a new serial number.
func (y *yearWorld) unique(prefix string) string {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.serial++
	return fmt.Sprint(prefix, y.serial)
}

func (y *yearWorld) path(name string) string { return filepath.Join(y.Dir, name) }

// program runs a program on behalf of one workload, or of all if that is nil, and records it if it is a manual action. It returns the
// standard output. An error includes all output.
func (y *yearWorld) program(user *column, name string, args ...string) (string, error) {
	role := roleOf(args)
	if role == approvers {
		y.signing.Lock()
		defer y.signing.Unlock()
	}
	down := role == operators && slices.ContainsFunc(yearSlots, func(slot string) bool { return y.Nodes[slot] == nil || !y.Nodes[slot].Lives() })
	cmd := exec.CommandContext(y.T.Context(), name, args...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.Env = &out, &errs, y.Dir, y.Env
	err := cmd.Run()
	y.wantNoMarker(fmt.Sprint("the standard error of ", args), errs.String())
	if role != "" && (role != admin || user != nil) { // also after an error: the command may have had its effect
		y.mu.Lock()
		y.acts = append(y.acts, act{role: role, user: user, statement: slices.Contains(args, "operator.key"), duringOutage: down})
		y.mu.Unlock()
	}
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s%s", filepath.Base(name), strings.Join(args, " "), err, &out, &errs)
	}
	return out.String(), nil
}

// command runs claviger.
func (y *yearWorld) command(user *column, args ...string) (string, error) {
	return y.program(user, harness.Command(y.T, "claviger"+y.release), args...)
}

func (y *yearWorld) must(args ...string) string {
	y.T.Helper()
	out, err := y.command(nil, args...)
	y.check(err)
	return out
}

// field runs claviger with --json, and returns one string field of the output.
func (y *yearWorld) field(name string, args ...string) string {
	y.T.Helper()
	out := y.must(append(args, "--json")...)
	_, rest, found := strings.Cut(out, `"`+name+`":"`)
	if !found {
		y.T.Fatalf("no %s in %s", name, out)
	}
	value, _, _ := strings.Cut(rest, `"`)
	return value
}

// takeActs returns the manual actions since the previous call.
func (y *yearWorld) takeActs() (acts []act) {
	y.mu.Lock()
	defer y.mu.Unlock()
	acts, y.acts = y.acts, nil
	return acts
}

// daemon starts a program, and waits until its log has one of the texts.
func (y *yearWorld) daemon(env []string, until []string, name string, args ...string) (*processtest.Process, error) {
	p := &processtest.Process{Cmd: exec.Command(harness.Command(y.T, name+y.release), args...)}
	p.Cmd.Dir, p.Cmd.Env, p.Cmd.Stdout = y.Dir, slices.Concat(y.Env, env), io.Discard
	if err := p.Start(); err != nil {
		return nil, err
	}
	y.T.Cleanup(func() {
		lived := p.Lives()
		if p.Says(secretMarker) {
			y.T.Errorf("the log of %s %q has the value of a secret", name, args)
		}
		p.Kill()
		if lived && y.T.Failed() {
			y.T.Logf("log of %s %q %q:\n%s", name, args, env, p.Tail())
		}
	})
	return p, p.Await(harness.Timeout, until...)
}

// keepTrying repeats a request that can fail while nodes or daemons come back.
func keepTrying(try func() error) (err error) {
	for limit := time.Now().Add(harness.Timeout / 2); ; time.Sleep(200 * time.Millisecond) {
		if err = try(); err == nil || time.Now().After(limit) {
			return err
		}
	}
}

// launchNode starts a node with an empty disk, on the machine of its slot.
func (y *yearWorld) launchNode(slot, more string, until []string, flags ...string) {
	y.T.Helper()
	at := y.slots[slot]
	at.data = y.unique("data/node-")
	var join []string
	for _, other := range yearSlots {
		if other != slot {
			join = append(join, y.slots[other].peer)
		}
	}
	if y.joinKey != "" {
		more += "\njoin_key: join.key"
	}
	kind := ""
	if y.onAWS() {
		kind = ", kind: " + string(y.vm)
	}
	y.WriteFile(slot+".yaml", fmt.Sprintf("slot: %s\nlisten:\n  peer: %s\n  api: %s\n  admin: %s\ndata: %s\ncluster: cluster.json\njoin: [%s]\n"+
		"log: {level: info, format: text}\nsim: {world: world.json, machine: %s, image: '%d'%s}\n%s\n",
		slot, at.peer, at.api, at.admin, at.data, strings.Join(join, ", "), at.machine, y.nodeVersion, kind, more))
	p, err := y.daemon(nil, until, "clavigerd-sim", append(flags, slot+".yaml")...)
	y.check(err)
	y.Nodes[slot] = p
}

func (y *yearWorld) bootNode(slot string) {
	y.T.Helper()
	y.launchNode(slot, "", []string{"msg=ready"})
}

// addTenant adds a tenant, and optionally creates its policy. openUsers adds its workloads.
func (y *yearWorld) addTenant(name string, withPolicy bool) *tenant {
	y.T.Helper()
	n := &tenant{name: name, counter: 1, oldest: 1}
	y.tenants = append(y.tenants, n)
	if withPolicy {
		y.allow(n, y.version)
		n.policy = strings.TrimSpace(y.must("policy", "show", n.policyName(), "--constraint"))
	}
	return n
}

// openUsers starts workloads for the first time. Each writes an entry and reads it.
func (y *yearWorld) openUsers(n *tenant, kinds []userKind) {
	y.T.Helper()
	before := len(n.users)
	for _, kind := range kinds {
		c := &column{y: y, tenant: n, kind: kind, id: n.name + "-" + kind.id, machine: y.unique("vm-")}
		c.keyUser = kind.make(c)
		n.users = append(n.users, c)
	}
	y.check(inParallel(n.users[before:], func(c *column) error {
		if err := c.create(); err != nil {
			return err
		}
		return errors.Join(c.add("first"), c.verify())
	}))
}

// The names of the simulated images. Nodes and guests are always VMs.
const (
	nodeImage  = "clavigerd"
	hostImage  = "claviger-fn"
	guestImage = "guest"
)

// build returns the constraint of an image on the current firmware.
func (y *yearWorld) build(kind enclave.Kind, name string, version int) string {
	return sim.Image{Kind: kind, Name: name, Version: fmt.Sprint(version), Firmware: y.firmware}.Constraint()
}

// allow sets the tenant's policy to allow exactly these versions of the workloads' images.
func (y *yearWorld) allow(n *tenant, versions ...int) {
	y.T.Helper()
	args := []string{"policy", "new", n.policyName(), "--approver", "approver.pub"}
	if y.release == "" {
		args = append(args, "--writer", "writer.pub")
	}
	for _, version := range versions {
		for _, build := range []string{
			y.build(y.kind, appName(false), version), y.build(y.kind, appName(true), version),
			y.build(y.kind, hostImage, version), y.build(y.vm, guestImage, version),
		} {
			args = append(args, "--allow", strings.TrimSuffix(build, " SEC:STALE"))
		}
	}
	y.WriteFile("policy.yaml", y.must(args...))
	y.must("policy", "propose", "policy.yaml", "--key", "approver")
}

func (y *yearWorld) users() (all []*column) {
	for _, n := range y.tenants {
		all = append(all, n.users...)
	}
	return all
}

// governed returns the tenants that have a policy.
func (y *yearWorld) governed() []*tenant {
	return slices.DeleteFunc(slices.Clone(y.tenants), func(n *tenant) bool { return n.policy == "" })
}

// each calls do for all workloads in parallel, and ends the test if any call fails.
func (y *yearWorld) each(do func(*column) error) {
	y.T.Helper()
	y.check(inParallel(y.users(), do))
}

func inParallel(users []*column, do func(*column) error) error {
	errs := make([]error, len(users))
	var all sync.WaitGroup
	for i, c := range users {
		all.Go(func() {
			if err := do(c); err != nil {
				errs[i] = fmt.Errorf("%s: %w", c.id, err)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// The roles that run commands, as keylifecycle.md spells them.
const (
	operators = "operators" // of the cluster
	approvers = "approvers" // of the policy
	admin     = "admin"     // of one workload
	clients   = "clients"   // of an app or a function
)

// act is a command that a person had to run.
type act struct {
	role         string
	user         *column // nil: it is for all
	statement    bool    // the operators have signed
	duringOutage bool    // a node was down, so the operators could not plan it
}

// roleOf returns the role that runs a command, or "" for routine commands that run unattended. An unknown command counts as an admin's, so
// that no manual action is missed.
func roleOf(args []string) string {
	has := func(words ...string) bool {
		return slices.ContainsFunc(args, func(arg string) bool { return slices.Contains(words, arg) })
	}
	line := strings.Join(args, " ")
	switch {
	case has("operator.key", "--share"):
		return operators
	case has("approver"):
		return approvers
	case has("--resume", "--accept-older-state-unsafe"):
		return clients
	case has("reencrypt", "moved") || strings.Contains(line, "version=all") || strings.Contains(line, "keep="):
		return admin
	}
	for _, daily := range []string{"app call ", "fn call ", "fn secret put ", "run ", "disk open ", "key public ", "backup create ", "secret put "} {
		if strings.HasPrefix(line, daily) {
			return ""
		}
	}
	return admin
}
