//go:build linux

package chaos

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/claviger/claviger/kds/node/nodetest"
)

// This file has the virtual network of a chaos run. Each node has its own network namespace with a TUN device. A switch in the runner
// copies packets between these devices, and can drop, delay or duplicate them. In plain mode, for machines without namespaces, all nodes
// use 127.0.0.1, and there are no network faults.

// netNamespace is a network namespace with one address or, in plain mode, a set of ports on 127.0.0.1. Namespaces belong to threads, so each has a
// dedicated thread that runs its jobs.
type netNamespace struct {
	port        byte      // of the switch, and last octet of the address
	addr        string    // IPv4
	base        int       // TCP ports are counted from here
	reservation io.Closer // keeps the ports reserved in plain mode
	jobs        chan func()
}

// The ports of a node, as offsets from the base port.
const chaosPeer, chaosAPI, chaosAdmin = 1, 2, 3

func (p *netNamespace) addressAt(offset int) string {
	return fmt.Sprintf("%s:%d", p.addr, p.base+offset)
}

// runInside runs f on the namespace's thread, so that the processes that f starts inherit the namespace.
func (p *netNamespace) runInside(f func() error) error {
	done := make(chan error)
	p.jobs <- func() { done <- f() }
	return <-done
}

// runProgram runs a program in the namespace, and waits for it.
func (p *netNamespace) runProgram(args ...string) error {
	return p.runInside(func() error { return runCommand(args...) })
}

func runCommand(args ...string) error {
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%q: %w: %s", args, err, bytes.TrimSpace(out))
	}
	return nil
}

// linkFaults describes what happens to the packets from one switch port to another.
type linkFaults struct {
	cut           bool
	loss, dup     float64       // probabilities
	delay, jitter time.Duration // each packet waits for delay plus up to jitter, which reorders packets
}

// virtualSwitch forwards IP packets between the TUN devices. Unlike netem, it can treat each direction of each pair differently, and needs no
// kernel module.
type virtualSwitch struct {
	isolated bool // false: plain mode, nothing to switch

	mu    sync.RWMutex
	ports [256]*os.File
	links map[[2]byte]linkFaults
	tc    string // netem, or tbf where the kernel lacks it, or empty

	passed, dropped, delayed atomic.Uint64
}

const (
	chaosNetwork = "10.77.0."
	clientsPort  = 200 // port of the clients
	chaosMTU     = 1400
)

// newVirtualSwitch makes the switch and the clients' port.
func newVirtualSwitch(isolated bool) (*virtualSwitch, error) {
	f := &virtualSwitch{isolated: isolated, links: map[[2]byte]linkFaults{}}
	if !isolated {
		return f, nil
	}
	// Keep mounts from propagating into or out of this mount namespace.
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return nil, fmt.Errorf("mounts: %w", err)
	}
	return f, f.attachTUN(clientsPort)
}

// addNamespace creates a namespace, and connects it to a port of the switch.
func (f *virtualSwitch) addNamespace(port byte) (*netNamespace, error) {
	p := &netNamespace{port: port, addr: fmt.Sprint(chaosNetwork, port), base: 7100, jobs: make(chan func())}
	if !f.isolated {
		var err error
		if p.base, p.reservation, err = nodetest.Ports(chaosPeer, chaosAPI, chaosAdmin); err != nil {
			return nil, err
		}
		p.addr = "127.0.0.1"
	}
	ready := make(chan error)
	go func() {
		runtime.LockOSThread() // and never unlocked: the thread belongs to the namespace
		var err error
		if f.isolated {
			if err = syscall.Unshare(syscall.CLONE_NEWNET); err == nil {
				err = f.attachTUN(port)
			}
		}
		ready <- err
		for job := range p.jobs {
			job()
		}
	}()
	return p, <-ready
}

// attachTUN gives the namespace of the calling thread a TUN device at a port of the switch.
func (f *virtualSwitch) attachTUN(port byte) error {
	tun, err := openTUN("tun0")
	if err != nil {
		return err
	}
	for _, args := range [][]string{
		{"ip", "link", "set", "lo", "up"},
		{"ip", "addr", "add", fmt.Sprintf("%s%d/24", chaosNetwork, port), "dev", "tun0"},
		{"ip", "link", "set", "tun0", "mtu", fmt.Sprint(chaosMTU), "up"},
	} {
		if err := runCommand(args...); err != nil {
			tun.Close()
			return err
		}
	}
	f.mu.Lock()
	f.ports[port] = tun
	f.mu.Unlock()
	go f.readPackets(port, tun)
	return nil
}

// openTUN makes a TUN device in the calling thread's namespace. The file may be used from everywhere.
func openTUN(name string) (*os.File, error) {
	const tunSetIff, iffTun, iffNoPI = 0x400454ca, 0x0001, 0x1000 // linux/if_tun.h
	fd, err := syscall.Open("/dev/net/tun", syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	var request [40]byte // struct ifreq
	copy(request[:15], name)
	*(*uint16)(unsafe.Pointer(&request[16])) = iffTun | iffNoPI
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), tunSetIff, uintptr(unsafe.Pointer(&request))); errno != 0 {
		syscall.Close(fd)
		return nil, fmt.Errorf("TUNSETIFF: %w", errno)
	}
	return os.NewFile(uintptr(fd), "tun"), nil
}

// readPackets forwards the IPv4 packets that arrive at a port, until its device is closed.
func (f *virtualSwitch) readPackets(from byte, tun *os.File) {
	buf := make([]byte, 65536)
	for {
		n, err := tun.Read(buf)
		if err != nil {
			return
		}
		if n < 20 || buf[0]>>4 != 4 || !bytes.Equal(buf[16:19], []byte{10, 77, 0}) {
			continue // IPv6 neighbours and the like
		}
		f.forwardPacket(from, buf[19], buf[:n])
	}
}

func (f *virtualSwitch) forwardPacket(from, to byte, packet []byte) {
	f.mu.RLock()
	w, out := f.links[[2]byte{from, to}], f.ports[to]
	f.mu.RUnlock()
	if out == nil {
		return
	}
	if w.cut || (w.loss > 0 && rand.Float64() < w.loss) {
		f.dropped.Add(1)
		return
	}
	copies := 1
	if w.dup > 0 && rand.Float64() < w.dup {
		copies = 2
	}
	for range copies {
		f.passed.Add(1)
		if w.delay+w.jitter == 0 {
			_, _ = out.Write(packet) // a full queue drops the packet
			continue
		}
		f.delayed.Add(1)
		held := bytes.Clone(packet)
		time.AfterFunc(w.delay+time.Duration(rand.Float64()*float64(w.jitter)), func() { _, _ = out.Write(held) })
	}
}

// changeOneWay changes the links from one group of ports to another, in that direction only.
func (f *virtualSwitch) changeOneWay(from, to []byte, change func(*linkFaults)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, a := range from {
		for _, b := range to {
			if a == b {
				continue
			}
			w := f.links[[2]byte{a, b}]
			change(&w)
			f.links[[2]byte{a, b}] = w
		}
	}
}

// changeBothWays changes the links between two groups of ports, in both directions.
func (f *virtualSwitch) changeBothWays(a, b []byte, change func(*linkFaults)) {
	f.changeOneWay(a, b, change)
	f.changeOneWay(b, a, change)
}

// healLinks removes the faults from all links.
func (f *virtualSwitch) healLinks() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.links)
}

// findTC sets f.tc to the first queueing discipline that this kernel supports.
func (f *virtualSwitch) findTC(p *netNamespace) {
	for _, kind := range []string{"netem", "tbf"} {
		f.tc = kind
		if p.runProgram(f.tcArgs()...) == nil {
			if p.runProgram("tc", "qdisc", "del", "dev", "tun0", "root") == nil {
				return
			}
		}
	}
	f.tc = ""
}

// tcArgs returns the tc command that degrades a link. netem delays, drops and reorders packets. tbf limits the bandwidth, so that queues
// overflow.
func (f *virtualSwitch) tcArgs() []string {
	args := []string{"tc", "qdisc", "add", "dev", "tun0", "root"}
	if f.tc == "netem" {
		return append(args, "netem", "delay", "60ms", "30ms", "loss", "5%", "reorder", "20%", "50%", "duplicate", "1%")
	}
	return append(args, "tbf", "rate", "400kbit", "burst", "4kb", "latency", "300ms")
}

// chaosProbe is the runner's main function in probe mode. It tries to create a switch, a namespace and a disk, and returns an exit code.
func chaosProbe() int {
	f, err := newVirtualSwitch(true)
	if err == nil {
		_, err = f.addNamespace(1)
	}
	if err == nil {
		err = mountSmallDisk(os.Getenv(chaosDirEnv), 1)
	}
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// mountSmallDisk mounts an empty tmpfs of the given size.
func mountSmallDisk(dir string, mib int) error {
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm,mode=700", mib)); err != nil {
		return fmt.Errorf("tmpfs: %w", err)
	}
	return nil
}
