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
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// lifecycleEnv is the fixture of the key lifecycle tests: a simulated cloud with three key nodes, a database and workloads. It records which
// role runs each command. doc.go defines the terms.
type lifecycleEnv struct {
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

	mu      sync.Mutex
	serial  int
	actions []manualAction

	// A crash of all nodes counts as a loss, after which rotations keep the earlier root. If alternatesRoots is set, every second
	// rotation asks for the newest root instead.
	alternatesRoots bool
}

// nodeSlot says where a node runs.
type nodeSlot struct{ peer, api, admin, machine, data string }

var nodeSlots = []string{"a", "b", "c"}

// tenant is a group of workloads that share one policy, or have none.
type tenant struct {
	name            string
	policy          string // POLICY:<id>; empty: keys belong to the images
	workloads       []*workload
	counter, oldest int // the newest and the oldest live version of the policy's keys
	root            int // the generation of the newest version's root

	awaitsAllStarted bool // from a recovery until the next rotation or retirement
}

func (n *tenant) policyName() string { return "acme/" + n.name }

// newLifecycleEnv bootstraps a cluster in TDX guests. release is the suffix of an earlier release's programs. If it is empty, the cluster runs
// the current sources, and gets a join key.
func newLifecycleEnv(t *testing.T, release string) *lifecycleEnv {
	t.Helper()
	return newLifecycleEnvOn(t, release, enclave.TDX)
}

// newLifecycleEnvOn puts all nodes and workloads into VMs of one kind: TDX or NitroTPM.
func newLifecycleEnvOn(t *testing.T, release string, vm enclave.Kind) *lifecycleEnv {
	t.Helper()
	needPrograms(t)
	env := &lifecycleEnv{
		Cluster: testcluster.NewEmpty(t), server: postgrestest.Start(t, "max_connections=200"),
		release: release, kind: vm, vm: vm, version: 1, nodeVersion: 1, generation: 1, slots: map[string]*nodeSlot{},
	}
	env.Env = append(os.Environ(), "CLAVIGER_SIM=world.json", "PATH="+repo.FakeMapperDir()+":"+os.Getenv("PATH"))
	create := []string{"sim", "init", ".", "--port", fmt.Sprint(testcluster.ReservePorts(t))}
	if env.onAWS() {
		create = append(create, "--aws")
	}
	env.mustRunClaviger(create...)
	for _, slot := range nodeSlots {
		file := filepath.Join(env.Dir, slot+".yaml")
		env.slots[slot] = &nodeSlot{
			peer: texttest.ReadSetting(t, file, "peer: "), api: texttest.ReadSetting(t, file, "api: "), admin: texttest.ReadSetting(t, file, "admin: "),
			machine: "kds-" + slot, data: "data/" + slot,
		}
	}
	env.EditConfig("a", "open_slots: 9", "open_slots: 2")
	env.Nodes["a"] = env.StartDaemon("msg=ready", "clavigerd-sim"+release, "--genesis", "a.yaml")
	if release == "" {
		env.joinKey = env.queryJSONField("public_key", "cluster", "operator-key", "--out", "join.key")
		env.mustRunClaviger("cluster", "moves", "--by", env.joinKey, "--allow", "100", "--key", "operator.key")
	} else {
		env.kind = enclave.SGX // the simulator of 0.7.0 has apps and function hosts in no other kind
	}
	env.bootNode("b")
	env.bootNode("c")
	env.mustRunClaviger("sim", "quote", "--machine", "laptop", "--image", "any", "--out", "any.bin", "--root-out", "root.pem")
	for _, key := range []string{"approver", "writer"} {
		_, err := env.runProgram(nil, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", key, "-f", key)
		env.requireNoError(err)
	}
	env.mustRunClaviger("cluster", "team", "acme", "--member", "approver.pub", "--policies", "3", "--key", "operator.key")
	return env
}

func (env *lifecycleEnv) onAWS() bool { return env.vm == enclave.NitroTPM }

// buildDiary makes the app in testdata/diary available as the command "diary".
func buildDiary(t testing.TB) {
	t.Helper()
	harness.Program{Package: "./integration/lifecycle/testdata/diary"}.Install(t, "diary")
}

func needPrograms(t *testing.T) {
	t.Helper()
	for _, name := range []string{"cryptsetup", "ssh-keygen"} {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("SKIPPED: %s is not installed", name)
		}
	}
	harness.Command(t, "claviger-fn-sim")
	buildDiary(t)
}

func (env *lifecycleEnv) requireNoError(err error) {
	env.T.Helper()
	if err != nil {
		env.T.Fatal(err)
	}
}

// uniqueName returns the prefix with a new serial number.
func (env *lifecycleEnv) uniqueName(prefix string) string {
	env.mu.Lock()
	defer env.mu.Unlock()
	env.serial++
	return fmt.Sprint(prefix, env.serial)
}

func (env *lifecycleEnv) filePath(name string) string { return filepath.Join(env.Dir, name) }

// runProgram runs a program on behalf of one workload, or of all if that is nil, and records it if it is a manual action. It returns the
// standard output. An error includes all output.
func (env *lifecycleEnv) runProgram(owner *workload, name string, args ...string) (string, error) {
	role := roleOf(args)
	if role == approvers {
		env.signing.Lock()
		defer env.signing.Unlock()
	}
	down := role == operators && slices.ContainsFunc(nodeSlots, func(slot string) bool { return env.Nodes[slot] == nil || !env.Nodes[slot].Lives() })
	cmd := exec.CommandContext(env.T.Context(), name, args...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.Env = &out, &errs, env.Dir, env.Env
	err := cmd.Run()
	env.wantNoMarker(fmt.Sprint("the standard error of ", args), errs.String())
	if role != "" && (role != admin || owner != nil) { // also after an error: the command may have had its effect
		env.mu.Lock()
		env.actions = append(env.actions, manualAction{role: role, workload: owner, statement: slices.Contains(args, "operator.key"), duringOutage: down})
		env.mu.Unlock()
	}
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s%s", filepath.Base(name), strings.Join(args, " "), err, &out, &errs)
	}
	return out.String(), nil
}

// runClaviger runs claviger.
func (env *lifecycleEnv) runClaviger(owner *workload, args ...string) (string, error) {
	return env.runProgram(owner, harness.Command(env.T, "claviger"+env.release), args...)
}

func (env *lifecycleEnv) mustRunClaviger(args ...string) string {
	env.T.Helper()
	out, err := env.runClaviger(nil, args...)
	env.requireNoError(err)
	return out
}

// queryJSONField runs claviger with --json, and returns one string field of the output.
func (env *lifecycleEnv) queryJSONField(name string, args ...string) string {
	env.T.Helper()
	out := env.mustRunClaviger(append(args, "--json")...)
	_, rest, found := strings.Cut(out, `"`+name+`":"`)
	if !found {
		env.T.Fatalf("no %s in %s", name, out)
	}
	value, _, _ := strings.Cut(rest, `"`)
	return value
}

// takeActions returns the manual actions since the previous call.
func (env *lifecycleEnv) takeActions() (acts []manualAction) {
	env.mu.Lock()
	defer env.mu.Unlock()
	acts, env.actions = env.actions, nil
	return acts
}

// launchDaemon starts a program, and waits until its log has one of the texts. Workloads call it from their own goroutines, so it
// returns errors where harness.Start would end the test.
func (env *lifecycleEnv) launchDaemon(variables []string, until []string, name string, args ...string) (*processtest.Process, error) {
	p := &processtest.Process{Cmd: exec.Command(harness.Command(env.T, name+env.release), args...)}
	p.Cmd.Dir, p.Cmd.Env, p.Cmd.Stdout = env.Dir, slices.Concat(env.Env, variables), io.Discard
	if err := p.Start(); err != nil {
		return nil, err
	}
	env.T.Cleanup(func() {
		if p.Says(secretMarker) {
			env.T.Errorf("the log of %s %q has the value of a secret", name, args)
		}
		// A test replaces its daemons many times, and the logs of all earlier boots would bury a failure.
		if p.Lives() {
			harness.Supervise(env.T, fmt.Sprintf("%s %q %q", name, args, variables), p)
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
func (env *lifecycleEnv) launchNode(slot, more string, until []string, flags ...string) {
	env.T.Helper()
	at := env.slots[slot]
	at.data = env.uniqueName("data/node-")
	var join []string
	for _, other := range nodeSlots {
		if other != slot {
			join = append(join, env.slots[other].peer)
		}
	}
	if env.joinKey != "" {
		more += "\njoin_key: join.key"
	}
	kind := ""
	if env.onAWS() {
		kind = ", kind: " + string(env.vm)
	}
	env.WriteFile(slot+".yaml", fmt.Sprintf("slot: %s\nlisten:\n  peer: %s\n  api: %s\n  admin: %s\ndata: %s\ncluster: cluster.json\njoin: [%s]\n"+
		"log: {level: info, format: text}\nsim: {world: world.json, machine: %s, image: '%d'%s}\n%s\n",
		slot, at.peer, at.api, at.admin, at.data, strings.Join(join, ", "), at.machine, env.nodeVersion, kind, more))
	p, err := env.launchDaemon(nil, until, "clavigerd-sim", append(flags, slot+".yaml")...)
	env.requireNoError(err)
	env.Nodes[slot] = p
}

func (env *lifecycleEnv) bootNode(slot string) {
	env.T.Helper()
	env.launchNode(slot, "", []string{"msg=ready"})
}

// addTenant adds a tenant, and optionally creates its policy. createWorkloads adds its workloads.
func (env *lifecycleEnv) addTenant(name string, withPolicy bool) *tenant {
	env.T.Helper()
	n := &tenant{name: name, counter: 1, oldest: 1, root: 1}
	env.tenants = append(env.tenants, n)
	if withPolicy {
		env.allowVersions(n, env.version)
		n.policy = strings.TrimSpace(env.mustRunClaviger("policy", "show", n.policyName(), "--constraint"))
	}
	return n
}

// createWorkloads starts workloads for the first time. Each writes an entry and reads it.
func (env *lifecycleEnv) createWorkloads(n *tenant, kinds []workloadKind) {
	env.T.Helper()
	before := len(n.workloads)
	for _, kind := range kinds {
		w := &workload{env: env, tenant: n, kind: kind, id: n.name + "-" + kind.id, machine: env.uniqueName("vm-")}
		w.workloadDriver = kind.make(w)
		n.workloads = append(n.workloads, w)
	}
	env.requireNoError(inParallel(n.workloads[before:], func(w *workload) error {
		if err := w.setUp(); err != nil {
			return err
		}
		return errors.Join(w.addEntry("first"), w.verifyEntries())
	}))
}

// The names of the simulated images. Nodes and guests are always VMs.
const (
	nodeImage  = "clavigerd"
	hostImage  = "claviger-fn"
	guestImage = "guest"
)

// imageConstraint returns the constraint of an image on the current firmware.
func (env *lifecycleEnv) imageConstraint(kind enclave.Kind, name string, version int) string {
	return sim.Image{Kind: kind, Name: name, Version: fmt.Sprint(version), Firmware: env.firmware}.Constraint()
}

// allowVersions sets the tenant's policy to allow exactly these versions of the workloads' images.
func (env *lifecycleEnv) allowVersions(n *tenant, versions ...int) {
	env.T.Helper()
	args := []string{"policy", "new", n.policyName(), "--approver", "approver.pub"}
	if env.release == "" {
		args = append(args, "--writer", "writer.pub")
	}
	entry := env.imageEntry
	if env.release == "-"+releaseWithoutHolds[:7] {
		entry = env.imageConstraint // its --allow takes no RTMR0, so its policies have weak entries
	}
	for _, version := range versions {
		for _, build := range []string{
			entry(env.kind, appName(false), version), entry(env.kind, appName(true), version),
			entry(env.kind, hostImage, version), entry(env.vm, guestImage, version),
		} {
			args = append(args, "--allow", strings.TrimSuffix(build, " SEC:STALE"))
		}
	}
	env.WriteFile("policy.yaml", env.mustRunClaviger(args...))
	env.mustRunClaviger("policy", "propose", "policy.yaml", "--key", "approver")
}

func (env *lifecycleEnv) allWorkloads() (all []*workload) {
	for _, n := range env.tenants {
		all = append(all, n.workloads...)
	}
	return all
}

// tenantsWithPolicy returns the tenants that have a policy.
func (env *lifecycleEnv) tenantsWithPolicy() []*tenant {
	return slices.DeleteFunc(slices.Clone(env.tenants), func(n *tenant) bool { return n.policy == "" })
}

// forEachWorkload calls do for all workloads in parallel, and ends the test if any call fails.
func (env *lifecycleEnv) forEachWorkload(do func(*workload) error) {
	env.T.Helper()
	env.requireNoError(inParallel(env.allWorkloads(), do))
}

func inParallel(workloads []*workload, do func(*workload) error) error {
	errs := make([]error, len(workloads))
	var all sync.WaitGroup
	for i, w := range workloads {
		all.Go(func() {
			if err := do(w); err != nil {
				errs[i] = fmt.Errorf("%s: %w", w.id, err)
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

// manualAction is a command that a person had to run.
type manualAction struct {
	role         string
	workload     *workload // nil: it is for all
	statement    bool      // the operators have signed
	duringOutage bool      // a node was down, so the operators could not plan it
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
	case has("reencrypt", "moved", "--previous") || strings.Contains(line, "version=all") || strings.Contains(line, "keep="):
		return admin
	}
	for _, daily := range []string{"app call ", "fn call ", "fn secret put ", "run ", "disk open ", "key public ", "backup create ", "secret put "} {
		if strings.HasPrefix(line, daily) {
			return ""
		}
	}
	return admin
}

// policyFlag returns the flag with which 'key public' and 'app call' of the running release take a key's constraint.
func (env *lifecycleEnv) policyFlag() string {
	if env.release == "-"+releaseWithoutHolds[:7] {
		return "--constraint"
	}
	return "--policy"
}
