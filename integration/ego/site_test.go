//go:build linux && amd64

package ego

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// The programs on the simulator. The function runtime is the one that 'claviger fn init' writes into new projects.
var (
	nodeImage    = sim.Image{Kind: enclave.SGX, Name: "clavigerd", Signer: "claviger", ProdID: 1, SVN: 1, Version: "1"}
	runtimeImage = sim.Image{Kind: enclave.SGX, Name: "claviger-fn", Signer: "claviger", ProdID: 2, SVN: 1, Version: "1"}
)

// Quotes and fsync block a thread of the guest for these times, which are shorter than on real hardware. Only the function host gets the
// slow disk, because a node does not write concurrently.
const (
	quoteTime = 20 * time.Millisecond
	diskTime  = 30 * time.Millisecond
)

// site is the operator's working directory, together with the enclaves that mount its subdirectories.
type site struct {
	t       *testing.T
	dir     string
	world   *sim.World
	pccs    string // URL of the simulated Intel
	base    int    // of the ports
	cluster api.ID
	listen  string     // more addresses of nodes, in YAML
	running []*process // the enclaves that killEnclave has not yet recorded

	managedCollateral string // the section for daemons with --setup, in YAML

	tcb map[string]attest.Status // of the machines that are not UpToDate, by name

	threads int             // the peak number in any one enclave
	refused map[refusal]int // by all enclaves that have ended
}

// process is a guest that runs a daemon.
type process struct {
	processtest.Process
	guest *guest
	name  string
}

func newSite(t *testing.T) *site {
	t.Helper()
	testtier.Long(t)
	s := &site{t: t, dir: t.TempDir(), refused: map[refusal]int{}}
	var err error
	if s.world, err = sim.CreateWorld(s.pathOf("world.json")); err != nil {
		t.Fatal(err)
	}
	intel, err := pcsserver.New(pcsserver.Config{PKI: s.world.PKI(), Clock: s.world.Now, PCCS: true})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(intel)
	t.Cleanup(server.Close)
	s.pccs = server.URL
	s.base = harness.Ports(t, 1, 2, 3, 101, 102, 103, 201, 202, 203, 301, 302, 304, 305, 401, 402, 403, 404)
	der, err := x509.MarshalPKIXPublicKey(s.world.Root().Key)
	if err != nil {
		t.Fatal(err)
	}
	s.writeFile("root.pem", string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})))
	return s
}

func (s *site) addressAt(port int) string { return fmt.Sprintf("127.0.0.1:%d", s.base+port) }

func (s *site) pathOf(name string) string { return filepath.Join(s.dir, name) }

func (s *site) writeFile(name, text string) {
	s.t.Helper()
	if err := os.MkdirAll(filepath.Dir(s.pathOf(name)), 0o700); err != nil {
		s.t.Fatal(err)
	}
	if err := os.WriteFile(s.pathOf(name), []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) readFile(name string) string {
	s.t.Helper()
	raw, err := os.ReadFile(s.pathOf(name))
	if err != nil {
		s.t.Fatal(err)
	}
	return string(raw)
}

// runClaviger runs the command line outside of any enclave.
func (s *site) runClaviger(args ...string) string {
	s.t.Helper()
	cmd := exec.CommandContext(s.t.Context(), harness.Command(s.t, "claviger"), args...)
	var errs bytes.Buffer
	cmd.Dir, cmd.Stderr = s.dir, &errs
	out, err := cmd.Output()
	if err != nil {
		s.t.Fatalf("claviger %s: %v\n%s%s", strings.Join(args, " "), err, out, &errs)
	}
	return string(out)
}

// startDaemon starts a daemon in an enclave on the named machine, and waits until it logs the text ready. The enclave mounts the
// subdirectory with the machine's name at /data.
func (s *site) startDaemon(name string, image sim.Image, disk time.Duration, ready string, args ...string) *process {
	s.t.Helper()
	p := s.startOn(name, image, host{mounts: map[string]string{"/data": s.pathOf(name)}, syncDelay: disk}, args...)
	harness.Await(s.t, &p.Process, ready)
	return p
}

// startOn starts an enclave of image on the simulated machine called name, in the surroundings that h describes.
func (s *site) startOn(name string, image sim.Image, h host, args ...string) *process {
	s.t.Helper()
	machine, err := s.world.Machine(name, sim.WithTCB(s.tcb[name]))
	if err != nil {
		s.t.Fatal(err)
	}
	machine.SetQuoteTime(quoteTime)
	h.enclave, err = machine.Launch(image)
	if err != nil {
		s.t.Fatal(err)
	}
	p := startGuest(s.t, h, args...)
	p.name = name
	s.running = append(s.running, p)
	s.t.Cleanup(func() { // runs after Supervise has killed the guest
		if s.t.Failed() {
			r := p.guest.awaitResult()
			s.t.Logf("%s had at most %d threads; emulator fault: %v", name, r.threads, r.fault)
		}
	})
	harness.Supervise(s.t, name, &p.Process)
	return p
}

// startGuest runs a program under EGo's limits.
func startGuest(t *testing.T, h host, args ...string) *process {
	t.Helper()
	p := new(process)
	p.Cmd = exec.Command(cmp.Or(h.program, buildGuest(t, guestTags)), args...)
	err := p.StartWith(func() (err error) {
		p.guest, err = launchGuest(t, p.Cmd, h)
		return err
	})
	skipOrFail(t, err, p.Output())
	return p
}

// killEnclave ends an enclave as kill -9 of EGo's host process does, and records its threads and its refused calls.
func (s *site) killEnclave(p *process) {
	s.t.Helper()
	p.Kill()
	s.running = slices.DeleteFunc(s.running, func(other *process) bool { return other == p })
	r := p.guest.awaitResult()
	if r.fault != nil {
		s.t.Errorf("the emulator has killed %s: %v", p.name, r.fault)
	}
	s.t.Logf("%s: at most %d threads of %d", p.name, r.threads, maxThreads)
	s.threads = max(s.threads, r.threads)
	for what, n := range r.refused {
		s.refused[what] += n
	}
}

// configureNode writes the directory that a node mounts.
func (s *site) configureNode(slot, more string) {
	s.t.Helper()
	i := int(slot[0]-'a') + 1
	var join []string
	for other := 1; other <= 3; other++ {
		if other != i {
			join = append(join, s.addressAt(other))
		}
	}
	s.writeFile(slot+"/root.pem", s.readFile("root.pem"))
	s.writeFile(slot+"/node.yaml", fmt.Sprintf(`slot: %s
listen: {peer: %s, api: %s, admin: %s%s}
data: state
cluster: cluster.json
join: [%s]
collateral: {dir: collateral, url: %s}
%s`, slot, s.addressAt(i), s.addressAt(100+i), s.addressAt(200+i), s.listen, strings.Join(join, ", "), s.pccs, more))
}

// bootstrapCluster starts the first node, and approves its genesis statement as the operator.
func (s *site) bootstrapCluster() *process {
	s.t.Helper()
	seed := bytes.Repeat([]byte{7}, ed25519.SeedSize)
	s.writeFile("operator.key", hex.EncodeToString(seed)+"\n")
	operator := hex.EncodeToString(ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey))
	holder, err := age.GenerateX25519Identity() // receives the only recovery share
	if err != nil {
		s.t.Fatal(err)
	}
	s.configureNode("a", fmt.Sprintf(`genesis:
  name: ego
  node_policy: [%q]
  operators: {threshold: 1, keys: [%s], recipients: [%s]}
  open_slots: 9
  endpoints: [%s, %s]
`, nodeImage.Constraint(), operator, holder.Recipient(), s.addressAt(102), s.addressAt(103)))
	a := s.startDaemon("a", nodeImage, 0, "bootstrap is waiting for the operators", "node", "--root", "/data/root.pem", "--genesis", "/data/node.yaml")
	approve := []string{"cluster", "approve", "--json", "--root", "root.pem", "--statement", "a/state/genesis/genesis-statement.json"}
	var view struct {
		ClusterID string `json:"cluster_id"`
	}
	if err := json.Unmarshal([]byte(s.runClaviger(approve...)), &view); err != nil {
		s.t.Fatal(err)
	}
	if s.cluster, err = api.ParseID(view.ClusterID); err != nil {
		s.t.Fatal(err)
	}
	s.runClaviger(append(approve, "--cluster-id", view.ClusterID, "--key", "operator.key")...)
	harness.Await(s.t, &a.Process, "msg=ready")
	s.writeFile("cluster.json", s.readFile("a/cluster.json"))
	return a
}

// joinCluster starts a node that joins the cluster.
func (s *site) joinCluster(slot string) *process {
	s.t.Helper()
	return s.startDaemon(slot, nodeImage, 0, "msg=ready", "node", "--root", "/data/root.pem", "/data/node.yaml")
}

// serveFunctions starts the function host with an engine, and waits until it logs the text ready.
func (s *site) serveFunctions(engine, ready string) *process {
	s.t.Helper()
	s.writeFile("fn/root.pem", s.readFile("root.pem"))
	s.writeFile("fn/cluster.json", s.readFile("cluster.json"))
	s.writeFile("fn/fn.yaml", fmt.Sprintf(`listen: {api: %s, admin: %s}
data: state
cluster: cluster.json
engine: %s
open_to_any_owner: true
collateral: {dir: collateral, url: %s}
`, s.addressAt(301), s.addressAt(302), engine, s.pccs))
	return s.startDaemon("fn", runtimeImage, diskTime, ready, "fn", "--root", "/data/root.pem", "--pin", s.pin(), "/data/fn.yaml")
}

// pin returns the text that a release compiles into the function host.
func (s *site) pin() string {
	s.t.Helper()
	return base64.StdEncoding.EncodeToString([]byte(s.runClaviger("cluster", "status", "--sim", "world.json", "--pin")))
}
