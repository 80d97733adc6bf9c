package aws

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// The example addresses in docs/how-to/aws.md.
var (
	readerAddress = netip.MustParseAddr("203.0.113.7")
	nodeAddresses = []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("198.51.100.3")}
	guestAddress  = netip.MustParseAddr("198.51.100.4")
)

// secondGuestAddress belongs to the guest with which a backup is rehearsed.
var secondGuestAddress = netip.MustParseAddr("198.51.100.5")

const (
	motoPort     = "5000" // in the reader's own network namespace
	startTimeout = 5 * time.Minute
)

// account is moto's state, as testdata/ec2.py describes it.
type account struct {
	Cards  map[netip.Addr]networkCard // by their public addresses
	Billed []string                   // the module's addresses, volumes and snapshots
}

type networkCard struct {
	Ingress, Egress rules
	Instance        instance // zero unless one runs
}

type instance struct {
	ID, Snapshot, Volume string
	Previous             string // the volume that was attached as /dev/sdp when the data volume appeared
	BootMode, TPM        string
	ENA                  bool
	Reboots              int
}

type rules []struct {
	Protocol string
	From, To uint16
	Network  netip.Prefix
}

func (list rules) allowTCP(peer netip.Addr, port uint16) bool {
	for _, r := range list {
		coversPort := r.Protocol == "-1" || (r.Protocol == "tcp" && r.From <= port && port <= r.To)
		if coversPort && r.Network.Contains(peer) {
			return true
		}
	}
	return false
}

// cloud runs moto, a mock of the AWS API, and a simulated machine for each of its instances.
type cloud struct {
	t        *testing.T
	dir      string
	testdata string
	hosts    map[netip.Addr]*host
	machines map[netip.Addr]*machine
	blocked  atomic.Pointer[error] // the last connection that a security group has blocked
}

type machine struct {
	instance
	*processtest.Process
}

func newCloud(t *testing.T) *cloud {
	testdata, err := filepath.Abs("testdata")
	must(t, err)
	c := &cloud{t: t, dir: t.TempDir(), testdata: testdata, hosts: map[netip.Addr]*host{}, machines: map[netip.Addr]*machine{}}
	must(t, os.WriteFile(c.dir+"/account.json", []byte("{}"), 0o600))
	must(t, exec.Command(programs+"/claviger", "sim", "init", c.dir+"/sim").Run())
	for _, address := range slices.Concat(nodeAddresses, []netip.Addr{guestAddress, secondGuestAddress, readerAddress}) {
		c.hosts[address] = newHost(t, address)
	}
	for _, h := range c.hosts {
		go h.relayConnections(c.routeConnection)
	}
	moto := c.startProcess(readerAddress, "env", "MOTO_EC2_LOAD_DEFAULT_AMIS=false", "python3", testdata+"/ec2.py", motoPort)
	must(t, moto.Await(startTimeout, "moto is listening"))
	return c
}

// baseEnvironment returns the variables that all processes get. None is inherited, so that no real credential can be used.
func (c *cloud) baseEnvironment(home, path string) []string {
	return []string{"HOME=" + home, "PATH=" + path, "AWS_EC2_METADATA_DISABLED=true", "CLAVIGER_SIM=" + c.dir + "/sim/world.json"}
}

func (c *cloud) startProcess(address netip.Addr, args ...string) *processtest.Process {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = c.dir
	cmd.Env = c.baseEnvironment(c.dir, c.testdata+"/instance:"+programs+":"+tools+"/bin:/usr/bin:/bin")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p := &processtest.Process{Cmd: cmd}
	must(c.t, c.hosts[address].runInside(p.Start))
	harness.Supervise(c.t, fmt.Sprintf("%s on %s", args, address), p)
	return p
}

func (c *cloud) readAccount() (a account, err error) {
	text, err := os.ReadFile(c.dir + "/account.json")
	if err != nil {
		return a, err
	}
	err = json.Unmarshal(text, &a)
	return a, err
}

func (c *cloud) routeConnection(from netip.Addr, to netip.AddrPort) *host {
	if err := c.checkSecurityGroups(from, to); err != nil {
		c.blocked.Store(&err)
		return nil
	}
	return c.hosts[to.Addr()]
}

func (c *cloud) checkSecurityGroups(from netip.Addr, to netip.AddrPort) error {
	a, err := c.readAccount()
	if err != nil {
		return err
	}
	if source, isInAWS := a.Cards[from]; isInAWS && !source.Egress.allowTCP(to.Addr(), to.Port()) {
		return fmt.Errorf("no egress rule allows the connection from %s to %s", from, to)
	}
	if !a.Cards[to.Addr()].Ingress.allowTCP(from, to.Port()) {
		return fmt.Errorf("no ingress rule allows the connection from %s to %s", from, to)
	}
	return nil
}

// updateMachines stops and boots machines until they match moto's instances.
func (c *cloud) updateMachines() error {
	a, err := c.readAccount()
	if err != nil {
		return err
	}
	for address, m := range c.machines {
		if a.Cards[address].Instance != m.instance {
			c.stopMachine(address)
		}
	}
	for address, card := range a.Cards {
		if card.Instance.Volume == "" || c.machines[address] != nil {
			continue
		}
		if err := c.bootMachine(address, card.Instance); err != nil {
			return fmt.Errorf("the instance at %s cannot start: %w", address, err)
		}
	}
	return nil
}

func (c *cloud) stopMachine(address netip.Addr) {
	c.machines[address].End(syscall.SIGTERM)
	delete(c.machines, address)
}

func (c *cloud) bootMachine(address netip.Addr, i instance) error {
	for feature, isPresent := range map[string]bool{"UEFI": i.BootMode == "uefi", "TPM": i.TPM == "v2.0", "ENA": i.ENA} {
		if !isPresent {
			return fmt.Errorf("its AMI lacks %s support", feature)
		}
	}
	if c.hosts[address] == nil {
		return fmt.Errorf("%s has lost its first address", i.ID)
	}
	p := c.startProcess(address, "unshare", "--mount", "env", "CLAVIGER_MACHINE="+i.ID, "boot", c.dir, i.Snapshot, i.Volume, i.Previous)
	c.machines[address] = &machine{i, p}
	return p.Await(startTimeout, "the setup endpoint is listening", "the management API is listening", "the guest has booted")
}
