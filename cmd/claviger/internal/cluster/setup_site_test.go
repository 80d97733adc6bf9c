package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/simnode"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/node/nodetest"
)

// doorSite has the operators' folder, and machines that run 'clavigerd-sim --setup' in this process.
type doorSite struct {
	t   *testing.T
	dir string

	kind  string // of the machines; empty is the default
	typed string // standard input of the commands
}

// doorMachine has a disk, and an address that outlasts a restart.
type doorMachine struct {
	site       *doorSite
	name, disk string
	image      string // version
	port       int    // for peers
	log        lockedBuffer
	stop       func()
}

type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func newDoorSite(t *testing.T) *doorSite {
	t.Helper()
	s := &doorSite{t: t, dir: t.TempDir()}
	if _, err := sim.CreateWorld(s.path("world.json")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"alice", "bob", "carol"} {
		clitest.Write(t, s.path(name+".txt"), s.cluster(0, "operator-key --out @%[1]s.key --share-key @%[1]s-share.key", name))
	}
	return s
}

func (s *doorSite) path(name string) string { return filepath.Join(s.dir, name) }

// try runs 'claviger cluster'. A word that begins with @ is a file in the operators' folder.
func (s *doorSite) try(ctx context.Context, format string, values ...any) (code int, output string) {
	args := strings.Fields("cluster " + fmt.Sprintf(format, values...))
	for i, word := range args {
		if name, isFile := strings.CutPrefix(word, "@"); isFile {
			args[i] = s.path(name)
		}
	}
	var out, errs bytes.Buffer
	// Standard error is included only after a failure, so that JSON output can be parsed.
	if code = run(ctx, args, []string{"CLAVIGER_SIM=" + s.path("world.json")}, strings.NewReader(s.typed), &out, &errs); code != 0 {
		return code, out.String() + errs.String()
	}
	return code, out.String()
}

func (s *doorSite) cluster(want int, format string, values ...any) string {
	s.t.Helper()
	code, out := s.try(s.t.Context(), format, values...)
	if code != want {
		s.t.Fatalf("%s: exit code %d, want %d\n%s", fmt.Sprintf(format, values...), code, want, out)
	}
	return out
}

// wantOutput runs 'claviger cluster', and checks its exit code and that its output contains text.
func (s *doorSite) says(want int, text, format string, values ...any) string {
	s.t.Helper()
	out := s.cluster(want, format, values...)
	if !strings.Contains(out, text) {
		s.t.Fatalf("the output of %s lacks %q:\n%s", fmt.Sprintf(format, values...), text, out)
	}
	return out
}

// jsonField runs 'claviger cluster' with --json, and returns one field of its output.
func (s *doorSite) field(name, format string, values ...any) string {
	s.t.Helper()
	var fields map[string]any
	out := s.cluster(0, format+" --json", values...)
	if err := json.Unmarshal([]byte(out), &fields); err != nil || fields[name] == nil {
		s.t.Fatalf("the output has no field %s (decode error: %v):\n%s", name, err, out)
	}
	return fmt.Sprint(fields[name])
}

// machine returns a machine with an empty disk, which is off.
func (s *doorSite) machine(name string) *doorMachine {
	s.t.Helper()
	base, mark, err := nodetest.Ports(1, 1+apiAbove, 1+adminAbove, 1+manageapi.ManagementAbove)
	if err != nil {
		s.t.Fatal(err)
	}
	m := &doorMachine{site: s, name: name, disk: s.t.TempDir(), image: "1", port: base + 1, stop: func() {}}
	s.t.Cleanup(func() {
		m.stop()
		if s.t.Failed() {
			s.t.Logf("log of %s:\n%s", name, &m.log)
		}
		mark.Close()
	})
	return m
}

func (m *doorMachine) String() string { return hostPort("127.0.0.1", m.port) }

func (m *doorMachine) door() string { return hostPort("127.0.0.1", m.port+apiAbove) }

// boot ends the daemon, if it runs, and starts it. As an image's init does, it starts the daemon again after exit code 1.
func (m *doorMachine) boot() *doorMachine {
	m.stop()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	args := []string{"--setup", filepath.Join(m.disk, nodeFile), "--door", m.door()}
	env := []string{"CLAVIGER_SIM=" + m.site.path("world.json"), "CLAVIGER_MACHINE=" + m.name, "CLAVIGER_SIM_IMAGE=" + m.image, "CLAVIGER_SIM_KIND=" + m.site.kind}
	running.Go(func() {
		for simnode.Run(ctx, args, env, nil, io.Discard, &m.log) == 1 && ctx.Err() == nil {
			<-time.After(pollInterval)
		}
	})
	m.stop = func() { cancel(); running.Wait() }
	return m
}

// openSetupClient waits for the setup endpoint, and returns a client with the setup key of a folder, or without a key if folder is empty.
func (m *doorMachine) visitor(folder string) *machineClient {
	t := m.site.t
	t.Helper()
	c := newMachineClient(m.door())
	if folder != "" {
		key, err := ReadOperator(&cli.Streams{}, m.site.path(folder+"/"+setupKeyFile))
		if err != nil {
			t.Fatal(err)
		}
		certificate, err := manageapi.Certificate(key)
		if err != nil {
			t.Fatal(err)
		}
		c = newMachineClient(m.door(), certificate)
	}
	if _, err := c.awaitStatus(t.Context(), time.Minute, true, anyStatus); err != nil {
		t.Fatal(err)
	}
	return c
}

func (s *doorSite) initFolder(folder string, machines ...*doorMachine) {
	s.t.Helper()
	line := "init @" + folder + " --from-nodes --operator @alice.txt --operator @bob.txt --operator @carol.txt"
	for _, m := range machines {
		line += " --node " + m.String()
	}
	s.says(0, "Compare EACH line", "%s", line)
}

// approve lets two operators read and sign, and returns the cluster's id.
func (s *doorSite) approve(founder *doorMachine) string {
	s.t.Helper()
	id := s.field("cluster_id", "approve --node %s", founder)
	s.says(0, "1 of 2", "approve --node %s --cluster-id %s --key @alice.key", founder, id)
	s.says(0, "2 of 2", "approve --node %s --cluster-id %s --key @bob.key", founder, id)
	return id
}

// bootstrapCluster bootstraps a cluster in the folder production, and returns its id.
func (s *doorSite) found(machines ...*doorMachine) string {
	s.t.Helper()
	s.initFolder("production", machines...)
	s.says(0, "waits for the operators", "setup @production")
	id := s.approve(machines[0])
	s.says(0, fmt.Sprintf("Cluster %s runs, and %d nodes vote", id, len(machines)), "setup @production")
	return id
}

// returnShares answers the request of an enclave with the collected shares of two operators.
func (s *doorSite) returnShares(id string) {
	s.t.Helper()
	for _, name := range []string{"alice", "bob"} {
		key, _, err := readPublicKeys(&cli.Streams{}, s.path(name+".txt"))
		if err != nil {
			s.t.Fatal(err)
		}
		found, _ := filepath.Glob(s.path(fmt.Sprintf("production/a/data/shares/share-*-%x.age", key[:4]))) // the numbers follow the sorted keys
		identities, err := age.ParseIdentities(strings.NewReader(clitest.Read(s.t, s.path(name+"-share.key"))))
		if err != nil || len(found) != 1 {
			s.t.Fatalf("share files of %s = %q, want one; parse the share key: %v", name, found, err)
		}
		plain, err := age.Decrypt(armor.NewReader(strings.NewReader(clitest.Read(s.t, found[0]))), identities...)
		if err != nil {
			s.t.Fatal(err)
		}
		share, err := io.ReadAll(plain)
		if err != nil {
			s.t.Fatal(err)
		}
		clitest.Write(s.t, s.path(name+".share"), string(share))
	}
	_ = os.Remove(s.path("sealed.json")) // of an earlier call
	const line = "recover return --request @production/recovery/recovery-request.json --cluster-id %s --genesis-policy "
	s.cluster(0, line+"--share @alice.share --out @sealed.json", id)
	s.cluster(0, line+"--share @bob.share --with @sealed.json", id)
}
