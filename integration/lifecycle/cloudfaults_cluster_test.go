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

// faultCluster is the fixture of the fault injection tests: three nodes with default settings, and an archive server that stands in for
// their disks. The nodes reach each other and the server through proxies that can delay or stall traffic.
type faultCluster struct {
	*lifecycleEnv
	addresses         [3]struct{ api, admin string } // the addresses of the nodes
	network           slowLink
	disks             [3]slowLink
	paused            pauses
	archive           *processtest.Process
	workloadProcesses []*processtest.Process
	running           map[*processtest.Process]string // the names of all processes that the test has started and not killed
}

// newFaultCluster bootstraps the cluster. release is the suffix of an earlier release's programs, or empty for the current sources.
func newFaultCluster(t testing.TB, release string) *faultCluster {
	t.Helper()
	s := &faultCluster{paused: pauses{}, running: map[*processtest.Process]string{}, lifecycleEnv: &lifecycleEnv{
		Cluster: testcluster.NewEmpty(t), release: release, kind: enclave.TDX, vm: enclave.TDX, version: 1,
	}}
	s.Env = append(os.Environ(), "CLAVIGER_SIM=world.json")
	s.mustRunClaviger("sim", "init", ".", "--port", fmt.Sprint(testcluster.ReservePorts(t)))
	archive := harness.Address(t)
	s.WriteFile("archive.yaml", "listen: "+archive+"\ndata: archives\narchive: file\n")
	s.archive = s.startWatched("archive", "", "claviger-archive", "archive.yaml")
	s.requireNoError(keepTrying(func() error {
		c, err := net.Dial("tcp", archive)
		if err != nil {
			return err
		}
		return c.Close()
	}))
	var peers []string
	for i, slot := range nodeSlots {
		file := s.filePath(slot + ".yaml")
		s.addresses[i].api, s.addresses[i].admin = texttest.ReadSetting(t, file, "api: "), texttest.ReadSetting(t, file, "admin: ")
		peers = append(peers, s.network.proxyTo(t, texttest.ReadSetting(t, file, "peer: ")))
	}
	for i, slot := range nodeSlots {
		s.WriteFile(slot+".yaml", regexp.MustCompile(`(?m)^join: .*`).ReplaceAllString(texttest.ReadFile(t, s.filePath(slot+".yaml")),
			fmt.Sprintf("join: [%s, %s]\nadvertise: {peer: %q}", peers[(i+1)%3], peers[(i+2)%3], peers[i])))
		s.EditConfig(slot, "archive: bolt", "archive_server: "+s.disks[i].proxyTo(t, archive)+"\narchive: remote")
		s.EditConfig(slot, "sim: {", "sim: {clock: clock-"+slot+", ")
	}
	s.Nodes["a"] = s.startWatched("node-a", "msg=ready", "clavigerd-sim", "--genesis", "a.yaml")
	s.startNode(1)
	s.startNode(2)
	s.awaitHealthy()
	return s
}

// startWatched starts a daemon, and waits for a text in its log.
func (s *faultCluster) startWatched(name, until, program string, args ...string) *processtest.Process {
	s.T.Helper()
	p, err := s.launchDaemon(nil, []string{until}, program, args...)
	s.requireNoError(err)
	return s.watchProcess(name, p)
}

// watchProcess expects a process to run until the test ends. With -artifacts, go test keeps its whole log.
func (s *faultCluster) watchProcess(name string, p *processtest.Process) *processtest.Process {
	s.running[p] = name
	file := filepath.Join(s.T.ArtifactDir(), s.uniqueName(name+"-")+".log")
	s.T.Cleanup(func() {
		p.Kill()
		s.requireNoError(os.WriteFile(file, []byte(p.Output()), 0o600))
	})
	return p
}

func (s *faultCluster) startNode(node int) {
	s.T.Helper()
	slot := nodeSlots[node]
	s.Nodes[slot] = s.startWatched("node-"+slot, "", "clavigerd-sim", slot+".yaml")
}

func (s *faultCluster) killProcess(p *processtest.Process) {
	delete(s.running, p)
	p.Kill()
}

// unexpectedExits names the processes that have exited unexpectedly, and the nodes whose Raft store has failed or halted.
func (s *faultCluster) unexpectedExits() (names []string) {
	for p, name := range s.running {
		if !p.Lives() {
			names = append(names, fmt.Sprintf("%s (%v)", name, p.Cmd.ProcessState))
		}
	}
	for i, slot := range nodeSlots {
		if m, _ := testcluster.Metrics(s.addresses[i].admin); m["claviger_raft_failed"]+m["claviger_raft_halted"] != 0 {
			names = append(names, "the store of node-"+slot)
		}
	}
	return names
}

func (s *faultCluster) awaitHealthy() (leader int) {
	s.T.Helper()
	s.requireNoError(keepTrying(func() error {
		if names := s.unexpectedExits(); len(names) > 0 {
			s.T.Fatalf("processes ended unexpectedly: %s", strings.Join(names, ", "))
		}
		leader = -1
		for i, slot := range nodeSlots {
			if why := testcluster.WhyNotReady(s.addresses[i].admin); why != "" {
				return fmt.Errorf("node %s is not ready: %s", slot, why)
			}
			m, err := testcluster.Metrics(s.addresses[i].admin)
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

func (s *faultCluster) startFault(sc fault, nodes []int) (end func()) {
	var processes []*processtest.Process
	for _, node := range nodes {
		processes = append(processes, s.Nodes[nodeSlots[node]])
	}
	switch sc.kind {
	case nodesPaused:
		return s.paused.pauseProcesses(processes...)
	case workloadsPaused:
		return s.paused.pauseProcesses(s.workloadProcesses...)
	case archiveSilent:
		return s.paused.pauseProcesses(s.archive)
	case diskStalls:
		return s.disks[nodes[0]].stallTraffic()
	case networkDelayed:
		return s.network.delayBy(sc.amount)
	case clockWrong:
		file := "clock-" + nodeSlots[nodes[0]]
		s.WriteFile(file, fmt.Sprint(int64(sc.amount/time.Second)))
		return func() { s.WriteFile(file, "0") }
	case nodeKilled:
		s.killProcess(processes[0])
		return func() { s.startNode(nodes[0]) }
	}
	panic(sc.name)
}

// addShopTenant creates a policy with one secret.
func (s *faultCluster) addShopTenant() *tenant {
	s.T.Helper()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		s.T.Skip("SKIPPED: ssh-keygen is not installed")
	}
	for _, key := range []string{"approver", "writer"} {
		_, err := s.runProgram(nil, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
		s.requireNoError(err)
	}
	s.mustRunClaviger("cluster", "team", "acme", "--member", "approver.pub", "--key", "operator.key")
	shop := s.addTenant("shop", true)
	s.WriteFile("password", shopSecret)
	s.mustRunClaviger("secret", "put", "acme/shop/db", "--file", "password", "--key", "approver")
	return shop
}

const shopSecret = secretMarker + "password"

// runningAgent serves Vault's API and files.
type runningAgent struct {
	*processtest.Process
	vault vaulttest.Vault
	files string
}

// startAgent starts an agent in a guest with the current image version.
func (s *faultCluster) startAgent(n *tenant) runningAgent {
	s.T.Helper()
	memory, err := os.MkdirTemp("/dev/shm", "claviger-test-")
	s.requireNoError(err)
	s.T.Cleanup(func() { os.RemoveAll(memory) })
	listen, token := harness.Address(s.T), filepath.Join(memory, "token")
	a := runningAgent{files: filepath.Join(memory, "files")}
	a.Process = s.startWatched("agent", "msg=ready", "claviger", "agent", "--machine", s.uniqueName("vm-"), "--image", guestImage,
		"--image-version", fmt.Sprint(s.version), "--policy", n.policy, "--vault", listen, "--vault-token-file", token, "--files", a.files)
	a.vault = vaulttest.Vault{URL: "http://" + listen, Token: strings.TrimSpace(texttest.ReadFile(s.T, token))}
	return a
}
