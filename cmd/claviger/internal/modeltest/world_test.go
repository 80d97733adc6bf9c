//go:build linux

package modeltest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/backup"
	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/key"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/repair"
	"github.com/claviger/claviger/cmd/claviger/internal/secret"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

const (
	policyName  = "acme/shop"
	policyFile  = "policy.json"
	guestImage  = "guest" // all workloads but apps are one build, as in a VM
	callTimeout = 30 * time.Second
)

var (
	slots = simcluster.Slots[:1]
	quiet = slog.New(slog.DiscardHandler)
)

// world is the state of one sequence: a cluster of one node with one policy, its workloads, and the attackers.
type world struct {
	t       *testing.T
	dir     string
	network faulttest.Network
	counts  tally
	logf    func(string, ...any)
	numbers int // how many names newName has returned

	replacedDisks map[string]bool // the UUIDs of disks that were copied to a new one

	kind        enclave.Kind // of apps and the agent; see imageOf
	nodes       *simcluster.Cluster
	adminClient *client.Client // has no TEE, like an operator's machine
	policy      api.ID
	constraint  string

	kinds     []*workloadKind // all kinds that occur in the sequence
	workloads []*workload     // in the order of their first steps
	attackers []*attacker

	builds        builds      // in the approvers' policy file
	currentPolicy *api.Policy // after the last command; nil while the policy is lost
	past          history
}

// builds is a range of builds, which are numbered from 1. Workloads run the newest.
type builds struct{ oldest, newest int }

func newWorld(t *testing.T, s sequence, done tally, logf func(string, ...any)) *world {
	w := &world{t: t, dir: t.TempDir(), counts: done, logf: logf, builds: builds{1, 1}, past: history{roots: map[uint64]uint64{}}}
	w.replacedDisks = map[string]bool{}
	if logf == nil {
		w.logf = func(string, ...any) {}
	}
	for i, kind := range workloadKinds {
		if slices.ContainsFunc(s, func(s step) bool { return s.workload == kind.name }) {
			w.kinds = append(w.kinds, &workloadKinds[i])
		}
	}
	start := simcluster.Start
	if w.kind = kindOf(s); w.kind != enclave.SGX {
		start = simcluster.StartOnAWS
	}
	t.Cleanup(tcp.Replace(&w.network))
	t.Cleanup(w.stopAll)
	w.nodes = must(start(t.Context(), must(sim.CreateWorld(w.pathOf("world.json"))), w.pathOf("nodes"), slots, quiet))
	w.adminClient = must(w.nodes.Client(nil))
	w.writeFile("cluster.json", must(json.Marshal(w.nodes.File())))
	for n, name := range []string{1: "approver", 2: "writer"} {
		if name != "" {
			w.writeFile(name, pem.EncodeToMemory(must(ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(n)}, 32)), ""))))
		}
	}
	w.writeFile("operator", fmt.Appendf(nil, "%x\n", w.nodes.Operator.Seed()))
	w.past.bootstrap = w.copyInEpoch()
	must(w.asOperator("cluster", "team", "acme", "--member", governtest.New(1).Text()))
	failOnError(w.proposeBuilds(w.builds))
	w.policy = must(w.adminClient.Policy(w.callContext(), policyName)).ID
	w.constraint = "POLICY:" + w.policy.String()
	w.observePolicy()
	w.copyNode()
	return w
}

func (w *world) stopAll() {
	for _, wl := range w.workloads {
		wl.stopProcesses()
	}
	for _, attacker := range w.attackers {
		attacker.cluster.Close()
	}
	if w.adminClient != nil {
		w.adminClient.Close()
	}
	if w.nodes != nil {
		w.nodes.Close()
	}
	time.Sleep(time.Hour) // of fake time, so that goroutines that wait for a timeout end
}

// failOnError fails the sequence if err is not nil.
func failOnError(err error) {
	if err != nil {
		panic(failure{fmt.Errorf("%w: %w", errRefused, err)})
	}
}

func must[V any](value V, err error) V {
	failOnError(err)
	return value
}

func (w *world) pathOf(name string) string { return filepath.Join(w.dir, name) }

func (w *world) writeFile(name string, content []byte) string {
	failOnError(os.WriteFile(w.pathOf(name), content, 0o600))
	return w.pathOf(name)
}

// newName returns a name that the world has not used.
func (w *world) newName(prefix string) string {
	w.numbers++
	return fmt.Sprint(prefix, "-", w.numbers)
}

// callContext returns a context with the timeout for one call.
func (w *world) callContext() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	w.t.Cleanup(cancel)
	return ctx
}

// runClaviger runs a command as an operator or approver would, and returns its standard output.
func (w *world) runClaviger(args ...string) (string, error) {
	groups := map[string]commandGroup{"cluster": cluster.Command, "key": key.Command, "policy": policy.Command, "secret": secret.Command, "backup": backup.Command, "repair": repair.Command}
	if !w.policy.IsZero() && slices.Contains(args, w.pathOf("approver")) {
		defer w.observePolicy()
	}
	return w.runCommand(w.callContext(), args, groups[args[0]])
}

const exitPending = 4

var errPending = errors.New("something is still missing")

type commandGroup = func(*cli.Streams) *cobra.Command

// runCommand runs a command in this process. It builds only that command's group, because cobra never frees registered flags.
func (w *world) runCommand(ctx context.Context, args []string, group commandGroup) (string, error) {
	var out, stderr bytes.Buffer
	code := clitest.Program(group)(ctx, args, []string{"CLAVIGER_SIM=" + w.pathOf("world.json")}, strings.NewReader(""), &out, &stderr)
	w.logf("$ claviger %s\n%s%s", strings.Join(args, " "), &out, &stderr)
	if code == exitPending {
		return out.String(), fmt.Errorf("claviger %s: %w", args[0], errPending)
	}
	if code != 0 {
		return out.String(), fmt.Errorf("claviger %s %s: %s", args[0], args[1], strings.TrimSpace(stderr.String()))
	}
	return out.String(), nil
}

// asApprover runs a command with the approver's key.
func (w *world) asApprover(args ...string) error {
	out, err := w.runClaviger(append(args, "--key", w.pathOf("approver"))...)
	if strings.Contains(out, "There is nothing to change") { // such a step must neither count as played, nor excuse a loss
		return errors.New("nothing was signed")
	}
	return err
}

// asOperator runs a command with the key of the cluster's operator.
func (w *world) asOperator(args ...string) (string, error) {
	return w.runClaviger(append(args, "--key", w.pathOf("operator"))...)
}

// observePolicy tells the oracle what a command or a recovery has done to the policy.
func (w *world) observePolicy() {
	before := w.currentPolicy
	now, err := w.adminClient.Policy(w.callContext(), w.policy.String())
	w.currentPolicy = nil
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return
	}
	failOnError(err)
	w.currentPolicy = &now
	w.past.highest = max(w.past.highest, now.Counter)
	for counter := uint64(1); counter <= now.Counter; counter++ {
		root, known := w.past.roots[counter]
		w.past.roots[counter] = now.RootOf(counter)
		if known && root != now.RootOf(counter) {
			w.past.twoRoots = true
		}
	}
	if before != nil && before.Counter == now.Counter {
		return
	}
	for _, wl := range w.workloads {
		wl.noticesRotationAt = time.Now().Add(noticeTime)
	}
	for _, attacker := range w.attackers {
		if attacker.isAllowed() {
			attacker.collectKeys()
		}
	}
}

func (w *world) countEvent(name string) { w.counts[name]++ }

func (w *world) rootOf(counter uint64) uint64 { return w.currentPolicy.RootOf(counter) }

// documentAllowing returns the policy document that allows a range of builds.
func (w *world) documentAllowing(b builds) *govern.Document {
	d := &govern.Document{
		Policy: policyName, Approvers: govern.Approvers{Threshold: 1, Keys: []string{governtest.New(1).Text()}}, Writers: []string{governtest.New(2).Text()},
	}
	named := map[string]bool{}
	for build := b.oldest; build <= b.newest; build++ {
		for _, kind := range append([]*workloadKind{{image: guestImage}}, w.kinds...) {
			if code := strings.TrimSuffix(w.imageOf(kind, build).Recommended(), " SEC:STALE"); !named[code] {
				named[code] = true
				d.Allow = append(d.Allow, must(govern.AlternativeOf(must(userinput.ParseConstraint("the image", code)))))
			}
		}
	}
	return must(d.Normal())
}

// proposeBuilds changes the policy file, and signs it. After a refusal, the approvers undo their edit.
func (w *world) proposeBuilds(b builds) error {
	err := w.asApprover("policy", "propose", w.writeFile(policyFile, must(json.Marshal(w.documentAllowing(b)))))
	if err == nil {
		w.builds = b
	}
	w.writeFile(policyFile, must(json.Marshal(w.documentAllowing(w.builds))))
	return err
}

// allowedBuilds returns the oldest and newest build that the cluster allows now.
func (w *world) allowedBuilds() (b builds) {
	if w.currentPolicy == nil {
		return b
	}
	inForce := govern.InForce(must(govern.Trace(w.currentPolicy)))
	for build := 1; build <= w.builds.newest; build++ {
		for _, wanted := range w.documentAllowing(builds{build, build}).Allow {
			if slices.ContainsFunc(inForce.Allow, func(a govern.Alternative) bool { return reflect.DeepEqual(a, wanted) }) {
				b = builds{cmp.Or(b.oldest, build), build}
			}
		}
	}
	return b
}

func (b builds) containsBuild(build int) bool { return b.oldest <= build && build <= b.newest }

// imageOf returns a build of a workload. Only apps and the agent run in Nitro Enclaves, so the other workloads stay on instances.
func (w *world) imageOf(k *workloadKind, build int) sim.Image {
	image := sim.App(cmp.Or(k.image, k.name))
	image.Kind, image.Version = w.kind, fmt.Sprint(build)
	if w.kind == enclave.Nitro && k.image == guestImage && k.name != "transit" {
		image.Kind = enclave.NitroTPM
	}
	return image
}

// launchBuild launches a build of a workload on a simulated machine.
func (w *world) launchBuild(machine string, kind *workloadKind, build int) *platform.Place {
	p := must(must(simworld.At(w.nodes.World, machine, false)).Launch(w.imageOf(kind, build)))
	p.Cluster = w.nodes.File()
	return p
}

// liveVersions returns the versions of the policy's keys.
func (w *world) liveVersions() api.LiveVersions {
	if w.currentPolicy == nil {
		return api.LiveVersions{Generation: api.FirstGeneration, Counter: 1}
	}
	return must(w.adminClient.Versions(w.callContext(), api.VersionsRequest{Constraint: w.constraint})).Live
}

func versionText(v api.Version) string { return fmt.Sprintf("%d.%d", v.Generation, v.Counter) }

// listHolders returns what 'key inventory' shows.
func (w *world) listHolders() []api.PolicyHolder {
	if w.currentPolicy == nil {
		return nil
	}
	text := must((&govern.Statement{
		Claviger: govern.Label, Kind: govern.Read, Cluster: w.nodes.Pins.ClusterID, Epoch: w.past.inEpoch.epoch, Policy: w.policy, Name: policyName, Expires: tomorrowsDate(),
	}).Marshal())
	holders := must(w.adminClient.Usage(w.callContext(), api.UsageRequest{Statement: string(text), Signature: governtest.New(1).Sign(govern.Namespace, text)})).Holders
	for _, h := range holders {
		w.logf("holder %s:%s needs version %d.%d; refused: %v", h.Kind, h.Name, h.Generation, h.Counter, h.Wanted)
	}
	return slices.DeleteFunc(holders, w.isOfReplacedDisk)
}

func tomorrowsDate() string { return time.Now().AddDate(0, 0, 1).Format(time.DateOnly) }
