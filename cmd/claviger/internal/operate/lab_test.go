//go:build unix

package operate

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/collateral"
	"github.com/claviger/claviger/cmd/claviger/internal/dev"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/key"
	"github.com/claviger/claviger/cmd/claviger/internal/nodesetup"
	"github.com/claviger/claviger/cmd/claviger/internal/repair"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/simnode"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

var run = clitest.Program(Command, cluster.ReportCommand, collateral.Command, key.Command, dev.SimCommand, repair.Command)

// Command lines that apply the folder production, without and with the operators' signatures.
const (
	apply       = "cluster apply @production --yes --timeout 2m"
	bringBack   = " --bring-back"
	signedApply = apply + " --key @alice.key --key @bob.key"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// deployment is the fixture of these tests. It has the files of the operators Alice and Bob, and simulated machines whose daemons
// run in this process. It also acts as the cloud provider, which restarts machines for the hooks.
type deployment struct {
	t        *testing.T
	dir      string
	vms      map[string]*vm
	stdin    string   // standard input of the commands
	image    string   // version of the image that machines boot from now on
	restarts []string // names of the machines that commands have restarted
	onHook   func()

	unmanagedImage string // this version has its management API on a port that the commands do not use
}

// vm is a simulated machine. Its disk and its addresses survive a restart.
type vm struct {
	*harness.Daemon
	deployment *deployment
	name, disk string
	port       int // for peers
	program    func(ctx context.Context, image string, log io.Writer) (exitCode int)
}

// watchedLog passes each write to watch before it records it.
type watchedLog struct {
	processtest.Log
	watch func(string)
}

func (w *watchedLog) Write(p []byte) (int, error) {
	w.watch(string(p))
	return w.Log.Write(p)
}

func newDeployment(t *testing.T) *deployment {
	l := &deployment{t: t, dir: t.TempDir(), vms: map[string]*vm{}, image: "1", onHook: func() {}}
	_, err := sim.CreateWorld(l.pathOf("world.json"))
	must(t, err)
	for _, name := range []string{"alice", "bob"} {
		l.writeFile(name+".txt", l.wantOutput(0, "", fmt.Sprintf("cluster operator-key --out @%[1]s.key --share-key @%[1]s-share.key", name)))
	}
	l.writeMeasurements("registers.json", "1")
	l.writeScript("hook", `echo "PROVIDER restart $3 $1 at $2"`)
	return l
}

func (l *deployment) pathOf(name string) string   { return filepath.Join(l.dir, name) }
func (l *deployment) readFile(name string) string { return clitest.Read(l.t, l.pathOf(name)) }
func (l *deployment) writeFile(name, text string) { clitest.Write(l.t, l.pathOf(name), text) }

func (l *deployment) writeScript(name, text string) {
	syscall.ForkLock.RLock() // a child process of another test that inherits the open file would make the script busy
	defer syscall.ForkLock.RUnlock()
	must(l.t, os.WriteFile(l.pathOf(name), []byte("#!/bin/sh\n"+text+"\n"), 0o700))
}

// writeMeasurements writes what 'claviger measure --json' would, for a version of the simulated image.
func (l *deployment) writeMeasurements(name, version string) {
	image := simworld.NodeImage
	image.Version = version
	l.writeFile(name, fmt.Sprintf(`{"registers": [{"name": "MRTD", "value": "%x"}, {"name": "RTMR1", "value": "%x"}, {"name": "RTMR2", "value": "%x"}]}`,
		image.MRTD(), image.RTMR(1), image.RTMR(2)))
}

// restartRequest matches the output of the hook, and the prompt that apply prints if there is no hook.
var restartRequest = regexp.MustCompile(`restart (?:node|functions) (\w+) at 127`)

// tryCommand runs claviger, and restarts a machine whenever the output requests that. A word that begins with @ is a file in l.dir.
func (l *deployment) tryCommand(ctx context.Context, line string) (int, string) {
	out := &watchedLog{}
	code := l.runCommand(ctx, line, strings.NewReader(l.stdin), out)
	return code, out.String()
}

func (l *deployment) runCommand(ctx context.Context, line string, stdin io.Reader, out *watchedLog) int {
	args := strings.Fields(line)
	for i, word := range args {
		if name, isFile := strings.CutPrefix(word, "@"); isFile {
			args[i] = l.pathOf(name)
		}
	}
	out.watch = func(text string) {
		if m := restartRequest.FindStringSubmatch(text); m != nil {
			l.onHook()
			l.restarts = append(l.restarts, m[1])
			l.vms[m[1]].bootDaemon()
		}
	}
	return run(ctx, args, []string{"CLAVIGER_SIM=" + l.pathOf("world.json"), "PATH=/usr/bin:/bin"}, stdin, out, out)
}

// wantOutput runs claviger, and checks its exit code and that its output contains text.
func (l *deployment) wantOutput(want int, text, line string) string {
	l.t.Helper()
	code, out := l.tryCommand(l.t.Context(), line)
	l.t.Logf("$ claviger %s\n%s", line, strings.ReplaceAll(out, l.dir+"/", ""))
	if code != want || !strings.Contains(out, text) {
		l.t.Fatalf("exit code %d; want %d and %q", code, want, text)
	}
	return out
}

// mustMatch returns the first group of a pattern, which must occur in text.
func (l *deployment) mustMatch(text, pattern string) string {
	l.t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if m == nil {
		l.t.Fatalf("no match for %s in:\n%s", pattern, text)
	}
	return m[1]
}

// newVM returns a key node with an empty disk, which is off.
func (l *deployment) newVM(name string) *vm {
	base := harness.Ports(l.t, 1, 2, 101, 201, 401)
	m := &vm{deployment: l, name: name, disk: l.t.TempDir(), port: base + 1}
	m.Daemon = harness.NewDaemon(l.t, name, m.port, m.port+1, m.port+100, m.port+200, m.port+400)
	m.program = func(ctx context.Context, image string, log io.Writer) int {
		management := m.addressAt(400)
		if image == l.unmanagedImage {
			management = m.addressAt(1)
		}
		return simnode.Run(ctx, []string{"--setup", filepath.Join(m.disk, "node.yaml"), "--door", m.addressAt(100), "--management", management},
			[]string{"CLAVIGER_SIM=" + l.pathOf("world.json"), "CLAVIGER_MACHINE=" + m.name, "CLAVIGER_SIM_IMAGE=" + image}, nil, io.Discard, log)
	}
	l.vms[name] = m
	return m
}

// addressAt returns the address at an offset from the peer port: 100 is the API and the setup endpoint, 200 the admin listener, and
// 400 the management API. Tests use 1 as a spare port.
func (m *vm) addressAt(above int) string { return fmt.Sprint("127.0.0.1:", m.port+above) }

func (m *vm) readFile(name string) string {
	return clitest.Read(m.deployment.t, filepath.Join(m.disk, name))
}

// bootDaemon restarts the daemon, and returns when its management API listens.
func (m *vm) bootDaemon() *vm {
	image := m.deployment.image
	m.Boot(func(ctx context.Context, log io.Writer) int { return m.program(ctx, image, log) })
	if err := m.Await("management API"); err != nil {
		m.deployment.t.Error(err) // not Fatal, because a hook's output arrives in another goroutine
	}
	return m
}

func (m *vm) eraseDisk() *vm {
	m.Stop()
	must(m.deployment.t, os.RemoveAll(m.disk))
	must(m.deployment.t, os.Mkdir(m.disk, 0o700))
	return m
}

func (l *deployment) waitUntil(what string, done func() bool) {
	for deadline := time.Now().Add(clitest.Patience); !done(); <-time.After(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			l.t.Errorf("timed out waiting for %s", what)
			return
		}
	}
}

// initLine boots nodes, and returns the command that writes their folder.
func (l *deployment) initLine(slots ...string) string {
	line := "cluster init @production --from-nodes --operator @alice.txt --operator @bob.txt"
	for _, slot := range slots {
		line += " --node " + l.newVM(slot).bootDaemon().addressAt(0)
	}
	return line
}

// newCluster returns a deployment with a running cluster in the folder production.
func newCluster(t *testing.T, slots ...string) *deployment {
	l := newDeployment(t)
	l.wantOutput(0, "cluster apply", l.initLine(slots...)+" --expected @registers.json")
	l.editSpec(func(s *clusterspec.Spec) { s.Hooks = clusterspec.Hooks{Reboot: "../hook", Replace: "../hook"} })
	l.wantOutput(0, cli.CountWithVerb(len(slots), "node", "votes", "vote"), signedApply)
	return l
}

// openSite returns the folder production and its management key, for tests that run single steps of apply.
func (l *deployment) openSite() (*nodesetup.Site, tls.Certificate) {
	streams := &cli.Streams{Out: io.Discard, Err: io.Discard}
	var folder nodesetup.Folder
	must(l.t, folder.Open(streams, l.pathOf("production")))
	site := &nodesetup.Site{Streams: streams, Dir: folder.Dir, Sim: l.pathOf("world.json"), Timeout: 2 * time.Minute, Spec: folder.Spec}
	return site, folder.Key
}

func (l *deployment) editSpec(change func(*clusterspec.Spec)) {
	spec, err := clusterspec.Load(l.pathOf("production"), "")
	must(l.t, err)
	change(spec)
	l.writeFile("production/cluster.yaml", string(spec.Marshal()))
}

func (l *deployment) wantRestarts(want string) {
	l.t.Helper()
	if got := strings.Join(l.restarts, " "); got != want {
		l.t.Fatalf("restarted %q, want %q", got, want)
	}
	l.restarts = nil
}

func (l *deployment) wantNoPlan(flags string) {
	l.t.Helper()
	l.wantOutput(0, "Dry run: 0 steps", apply+" --dry-run "+flags)
}

func (l *deployment) newKey(name string) (public string) {
	public, err := files.WriteOperator(l.pathOf(name))
	must(l.t, err)
	return public
}

func (l *deployment) clusterID() string {
	var file struct {
		ID string `json:"cluster_id"`
	}
	must(l.t, json.Unmarshal([]byte(l.readFile("production/cluster.json")), &file))
	return file.ID
}
