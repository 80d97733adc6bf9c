//go:build linux

package images

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	operatorAddress = "10.128.0.1" // also the router and the name server
	firstMachine    = 10           // the last byte of its address
	maxMachines     = 40
	commandTimeout  = 5 * time.Minute
)

// site is a network with an operator's machine. Emulated machines boot into it.
type site struct {
	t     *testing.T
	dir   string // where the operator's commands run
	world string // the simulator's file

	private string // for sockets, whose paths must be short
	holder  int    // the process that keeps the namespaces

	mu    sync.Mutex
	names []string // of the machines, in the order of their addresses
	boots int
}

// newSite makes the network. Its DHCP server also sends dhcpOptions, which are in the form of dnsmasq.
func newSite(t *testing.T, dhcpOptions ...string) *site {
	t.Helper()
	s := &site{t: t, world: cachedWorld(t), dir: t.TempDir()}
	var err error
	s.private, err = os.MkdirTemp("", "site")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(s.private) })
	must(t, os.RemoveAll(s.logFolder()))
	must(t, os.MkdirAll(s.logFolder(), 0o755))

	holder := exec.Command("sleep", "infinity")
	holder.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	s.holder = startProcess(t, holder, "").Cmd.Process.Pid

	writeFile(t, filepath.Join(s.private, "names", "hosts"), "127.0.0.1 localhost\n")
	s.runScript(`
		mount --bind ` + s.private + `/names/hosts /etc/hosts
		echo 1 >/proc/sys/net/ipv4/ip_forward
		echo 0 | tee /proc/sys/net/ipv4/conf/{all,default}/send_redirects
		ip link set lo up
		ip link add site mtu 1460 address 52:54:00:00:00:01 type bridge
		ip address add ` + operatorAddress + `/24 dev site
		ip link set site up`)
	s.serveDHCP(dhcpOptions)
	return s
}

// serveDHCP gives each machine a fixed address. The lease is the shortest that dnsmasq allows, so that machines must renew it.
func (s *site) serveDHCP(options []string) {
	args := []string{
		"--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--hostsdir=" + filepath.Join(s.private, "names"), "--local=/#/",
		"--leasefile-ro", "--no-ping", "--dhcp-authoritative", "--dhcp-range=10.128.0.0,static,255.255.255.0,2m",
		"--dhcp-mac=set:ec2,52:54:00:00:01:*", fmt.Sprint("--dhcp-option=tag:ec2,option:mtu,", ec2MTU),
		"--dhcp-option=tag:!ec2,option:netmask,255.255.255.255", "--dhcp-option=tag:!ec2,option:mtu,1460",
		"--dhcp-option=tag:!ec2,option:classless-static-route," + operatorAddress + "/32,0.0.0.0,0.0.0.0/0," + operatorAddress,
	}
	for _, option := range options {
		args = append(args, "--dhcp-option-force="+option)
	}
	for n := firstMachine; n < firstMachine+maxMachines; n++ {
		args = append(args, fmt.Sprintf("--dhcp-host=%s,%s,10.128.0.%d", macAddress(n), ec2MACAddress(n), n))
	}
	startProcess(s.t, s.newCommand("dnsmasq", args...), filepath.Join(s.logFolder(), "dnsmasq.log")).waitFor(`DHCP, static leases only`)
}

func macAddress(n int) string { return fmt.Sprintf("52:54:00:00:00:%02x", n) }

// ec2MACAddress gets the mask of the subnet and a router from DHCP, as in a VPC.
func ec2MACAddress(n int) string { return fmt.Sprintf("52:54:00:00:01:%02x", n) }

func (s *site) logFolder() string { return filepath.Join(cacheFolder(s.t), "logs", s.t.Name()) }

// machineNumber returns the last byte of a machine's address. A new name gets the next one, and NAME.example in the DNS.
func (s *site) machineNumber(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.names, name); i >= 0 {
		return firstMachine + i
	}
	if len(s.names) == maxMachines {
		s.t.Fatalf("a site has at most %d machines", maxMachines)
	}
	n := firstMachine + len(s.names)
	s.names = append(s.names, name)
	hosts, err := os.OpenFile(filepath.Join(s.private, "names", "hosts"), os.O_APPEND|os.O_WRONLY, 0)
	must(s.t, err)
	defer hosts.Close()
	_, err = fmt.Fprintf(hosts, "10.128.0.%d %s.example\n", n, name)
	must(s.t, err)
	return n
}

func (s *site) addressOf(name string) string {
	return "10.128.0." + strconv.Itoa(s.machineNumber(name))
}

// newCommand prepares a program that runs on the operator's machine.
func (s *site) newCommand(name string, args ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--target", strconv.Itoa(s.holder), "--net", "--mount", "env", "-C", s.dir, name}, args...)...)
	cmd.Env = []string{
		"PATH=" + filepath.Dir(buildCommand(s.t, "claviger")) + ":" + os.Getenv("PATH") + ":/usr/sbin:/sbin",
		"HOME=" + s.private, "CLAVIGER_SIM=" + s.world,
	}
	return cmd
}

// startScript starts a script on the operator's machine.
func (s *site) startScript(script string) *process {
	return startProcess(s.t, s.newCommand("bash", "-euo", "pipefail", "-c", script), "")
}

// tryScript runs a script on the operator's machine, and returns what it printed.
func (s *site) tryScript(script string) (string, error) {
	p := s.startScript(script)
	defer p.Kill()
	select {
	case <-p.Done():
		return p.Output(), p.Wait()
	case <-time.After(commandTimeout):
		return p.Output(), context.DeadlineExceeded
	}
}

func (s *site) runScript(script string) string {
	s.t.Helper()
	out, err := s.tryScript(script)
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// runCommand runs a command that an operator would type. It must succeed, and goes into the transcript.
func (s *site) runCommand(script string) string {
	s.t.Helper()
	return s.runAfter("", script)
}

// runAfter is like runCommand. The same shell first runs a prelude, which stays out of the transcript.
func (s *site) runAfter(prelude, script string) string {
	s.t.Helper()
	out, err := s.tryScript(prelude + "\n" + script)
	s.addToTranscript("$ %s\n%s", strings.TrimSpace(script), out)
	if err != nil {
		s.t.Fatalf("the last command failed: %v; the consoles are in %s", err, s.logFolder())
	}
	return out
}

// addToTranscript adds to the test's output, and to transcript.txt beside the consoles.
func (s *site) addToTranscript(format string, args ...any) {
	text := strings.TrimRight(fmt.Sprintf(format, args...), "\n") + "\n"
	fmt.Fprint(s.t.Output(), text)
	file, err := os.OpenFile(filepath.Join(s.logFolder(), "transcript.txt"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	must(s.t, err)
	defer file.Close()
	_, err = file.WriteString(text)
	must(s.t, err)
}

func (s *site) runTimed(part string, run func()) {
	began := time.Now()
	s.addToTranscript("\n## %s", part)
	run()
	s.addToTranscript("# the part %s took %v", part, time.Since(began).Round(time.Second))
}

// retryScript repeats a script until it succeeds.
func (s *site) retryScript(script string) string {
	s.t.Helper()
	for began := time.Now(); ; time.Sleep(time.Second) {
		out, err := s.tryScript(script)
		if err == nil {
			return out
		}
		if time.Since(began) > commandTimeout {
			s.t.Fatalf("%s: %v\n%s\nThe consoles are in %s.", script, err, out, s.logFolder())
		}
	}
}

// dialInSite connects from the operator's machine to NAME.example:PORT, or to an address.
func (s *site) dialInSite(ctx context.Context, network, address string) (net.Conn, error) {
	if name, port, found := strings.Cut(address, ".example:"); found {
		address = s.addressOf(name) + ":" + port
	}
	if host, _, _ := net.SplitHostPort(address); net.ParseIP(host) == nil {
		return nil, fmt.Errorf("%s is not in the site", address) // other threads would look the name up, outside of it
	}
	return openInSite(s, func() (net.Conn, error) { return new(net.Dialer).DialContext(ctx, network, address) })
}

// serveInSite runs an HTTP server on the loopback address of the operator's machine, and returns its address.
func (s *site) serveInSite(handler http.Handler) string {
	listener, err := openInSite(s, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
	must(s.t, err)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler}}
	server.Start()
	s.t.Cleanup(server.Close)
	return listener.Addr().String()
}

// openInSite opens a socket in the site's network namespace.
func openInSite[Socket any](s *site, open func() (Socket, error)) (Socket, error) {
	var none Socket
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	outside, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return none, err
	}
	defer outside.Close()
	inside, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", s.holder))
	if err != nil {
		return none, err
	}
	defer inside.Close()
	if err := unix.Setns(int(inside.Fd()), unix.CLONE_NEWNET); err != nil {
		return none, err
	}
	defer func() {
		if err := unix.Setns(int(outside.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(err)
		}
	}()
	return open()
}

// bootstrapWithoutVMs bootstraps a cluster whose one node is a plain process, for tests of guests. The operator's folder then has
// cluster.json and the keys of alice, bob and carol.
func (s *site) bootstrapWithoutVMs() {
	s.t.Helper()
	daemon := buildCommand(s.t, "clavigerd-sim")
	s.runScript(`
		for name in alice bob carol; do claviger cluster operator-key --out $name.key --share-key $name-share.key >$name.txt; done
		claviger here --machine kds-a --image clavigerd --kind tdx >here.txt
		claviger cluster init plain --here here.txt --operator alice.txt --operator bob.txt --operator carol.txt --node ` + operatorAddress)
	s.startScript(daemon + " --genesis plain/a/node.yaml")
	const approve = "claviger cluster approve --statement plain/a/data/genesis/genesis-statement.json"
	id := mustFind(s.t, s.retryScript(approve), `--cluster-id ([0-9a-f]{64})`)
	s.runScript(approve + " --cluster-id " + id + " --key alice.key --out alice.json\n" + approve + " --cluster-id " + id + " --key bob.key --with alice.json")
	s.retryScript("cp plain/a/cluster.json . && claviger cluster status --cluster cluster.json")
}
