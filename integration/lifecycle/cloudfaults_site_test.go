//go:build linux

package lifecycle

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/integration/internal/vaulttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// weatherSite is the fixture of the fault injection tests: three nodes with default settings, and an archive server that stands in for
// their disks. The nodes reach each other and the server through proxies that can delay or stall traffic.
type weatherSite struct {
	*yearWorld
	seats   [3]struct{ api, admin string } // the addresses of the nodes
	network slowLink
	disks   [3]slowLink
	paused  pauses
	archive *processtest.Process
	users   []*processtest.Process
	running map[*processtest.Process]string // the names of all processes that the test has started and not killed
}

// newWeatherSite bootstraps the cluster. release is the suffix of an earlier release's programs, or empty for the current sources.
func newWeatherSite(t testing.TB, release string) *weatherSite {
	t.Helper()
	s := &weatherSite{paused: pauses{}, running: map[*processtest.Process]string{}, yearWorld: &yearWorld{
		Cluster: testcluster.NewEmpty(t), release: release, kind: enclave.TDX, vm: enclave.TDX, version: 1,
	}}
	s.Env = append(os.Environ(), "CLAVIGER_SIM=world.json")
	s.must("sim", "init", ".", "--port", fmt.Sprint(testcluster.ReservePorts(t)))
	archive := harness.Address(t)
	s.WriteFile("archive.yaml", "listen: "+archive+"\ndata: archives\narchive: file\n")
	s.archive = s.launch("archive", "", "claviger-archive", "archive.yaml")
	s.check(keepTrying(func() error {
		c, err := net.Dial("tcp", archive)
		if err != nil {
			return err
		}
		return c.Close()
	}))
	var peers []string
	for i, slot := range yearSlots {
		file := s.path(slot + ".yaml")
		s.seats[i].api, s.seats[i].admin = texttest.ReadSetting(t, file, "api: "), texttest.ReadSetting(t, file, "admin: ")
		peers = append(peers, s.network.to(t, texttest.ReadSetting(t, file, "peer: ")))
	}
	for i, slot := range yearSlots {
		s.WriteFile(slot+".yaml", regexp.MustCompile(`(?m)^join: .*`).ReplaceAllString(texttest.ReadFile(t, s.path(slot+".yaml")),
			fmt.Sprintf("join: [%s, %s]\nadvertise: {peer: %q}", peers[(i+1)%3], peers[(i+2)%3], peers[i])))
		s.EditConfig(slot, "archive: bolt", "archive_server: "+s.disks[i].to(t, archive)+"\narchive: remote")
		s.EditConfig(slot, "sim: {", "sim: {clock: clock-"+slot+", ")
	}
	s.Nodes["a"] = s.launch("node-a", "msg=ready", "clavigerd-sim", "--genesis", "a.yaml")
	s.startNode(1)
	s.startNode(2)
	s.awaitWhole()
	return s
}

// launch starts a daemon, and waits for a text in its log.
func (s *weatherSite) launch(name, until, program string, args ...string) *processtest.Process {
	s.T.Helper()
	p, err := s.daemon(nil, []string{until}, program, args...)
	s.check(err)
	return s.watch(name, p)
}

// watch expects a process to run until the test ends. With -artifacts, go test keeps its whole log.
func (s *weatherSite) watch(name string, p *processtest.Process) *processtest.Process {
	s.running[p] = name
	file := filepath.Join(s.T.ArtifactDir(), s.unique(name+"-")+".log")
	s.T.Cleanup(func() {
		p.Kill()
		s.check(os.WriteFile(file, []byte(p.Output()), 0o600))
	})
	return p
}

func (s *weatherSite) startNode(node int) {
	s.T.Helper()
	slot := yearSlots[node]
	s.Nodes[slot] = s.launch("node-"+slot, "", "clavigerd-sim", slot+".yaml")
}

func (s *weatherSite) kill(p *processtest.Process) {
	delete(s.running, p)
	p.Kill()
}

// ended names the processes that have exited unexpectedly, and the nodes whose Raft store has failed or halted.
func (s *weatherSite) ended() (names []string) {
	for p, name := range s.running {
		if !p.Lives() {
			names = append(names, fmt.Sprintf("%s (%v)", name, p.Cmd.ProcessState))
		}
	}
	for i, slot := range yearSlots {
		if m, _ := testcluster.Metrics(s.seats[i].admin); m["claviger_raft_failed"]+m["claviger_raft_halted"] != 0 {
			names = append(names, "the store of node-"+slot)
		}
	}
	return names
}

func (s *weatherSite) awaitWhole() (leader int) {
	s.T.Helper()
	s.check(keepTrying(func() error {
		if names := s.ended(); len(names) > 0 {
			s.T.Fatalf("processes that ended: %s", strings.Join(names, ", "))
		}
		leader = -1
		for i, slot := range yearSlots {
			if why := testcluster.WhyNotReady(s.seats[i].admin); why != "" {
				return fmt.Errorf("node %s is not ready: %s", slot, why)
			}
			m, err := testcluster.Metrics(s.seats[i].admin)
			if err != nil || m["claviger_raft_members"] != 3 {
				return errors.Join(err, fmt.Errorf("node %s counts %v members", slot, m["claviger_raft_members"]))
			}
			if m["claviger_raft_leader"] == 1 {
				leader = i
			}
		}
		if leader < 0 {
			return errors.New("no node leads")
		}
		return nil
	}))
	return leader
}

func (s *weatherSite) begin(sc scene, nodes []int) (end func()) {
	var processes []*processtest.Process
	for _, node := range nodes {
		processes = append(processes, s.Nodes[yearSlots[node]])
	}
	switch sc.kind {
	case nodesPaused:
		return s.paused.begin(processes...)
	case usersPaused:
		return s.paused.begin(s.users...)
	case archiveSilent:
		return s.paused.begin(s.archive)
	case diskStalls:
		return s.disks[nodes[0]].stall()
	case nodesApart:
		return s.network.delayBy(sc.amount)
	case clockWrong:
		file := "clock-" + yearSlots[nodes[0]]
		s.WriteFile(file, fmt.Sprint(int64(sc.amount/time.Second)))
		return func() { s.WriteFile(file, "0") }
	case nodeKilled:
		s.kill(processes[0])
		return func() { s.startNode(nodes[0]) }
	}
	panic(sc.name)
}

// addShop creates a policy with one secret.
func (s *weatherSite) addShop() *tenant {
	s.T.Helper()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		s.T.Skip("SKIPPED: ssh-keygen is not installed")
	}
	for _, key := range []string{"approver", "writer"} {
		_, err := s.program(nil, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
		s.check(err)
	}
	s.must("cluster", "team", "acme", "--member", "approver.pub", "--key", "operator.key")
	shop := s.addTenant("shop", true)
	s.WriteFile("password", weatherSecret)
	s.must("secret", "put", "acme/shop/db", "--file", "password", "--key", "approver")
	return shop
}

const weatherSecret = secretMarker + "password"

// runningAgent serves Vault's API and files.
type runningAgent struct {
	*processtest.Process
	door  vaulttest.Vault
	files string
}

// startAgent starts an agent in a guest with the current image version.
func (s *weatherSite) startAgent(n *tenant) runningAgent {
	s.T.Helper()
	memory, err := os.MkdirTemp("/dev/shm", "claviger-test-")
	s.check(err)
	s.T.Cleanup(func() { os.RemoveAll(memory) })
	listen, token := harness.Address(s.T), filepath.Join(memory, "token")
	a := runningAgent{files: filepath.Join(memory, "files")}
	a.Process = s.launch("agent", "msg=ready", "claviger", "agent", "--machine", s.unique("vm-"), "--image", guestImage,
		"--image-version", fmt.Sprint(s.version), "--policy", n.policy, "--vault", listen, "--vault-token-file", token, "--files", a.files)
	a.door = vaulttest.Vault{URL: "http://" + listen, Token: strings.TrimSpace(texttest.ReadFile(s.T, token))}
	return a
}
