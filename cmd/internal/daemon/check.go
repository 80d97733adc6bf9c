package daemon

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/redact"
)

// keyed is an error about a key of a configuration file.
type keyed struct {
	key string
	error
}

func (e *keyed) Unwrap() error { return e.error }

// At says which key of the file an error is about, as in "listen.peer", unless the error knows that. No error stays none.
func At(key string, err error) error {
	if _, known := errors.AsType[*keyed](err); err == nil || known {
		return err
	}
	return &keyed{key, err}
}

// Fault is one thing for which a start would fail, or of which it would only warn.
type Fault struct {
	File  string `json:"file"`
	Line  int    `json:"line,omitempty"` // of the key, where the file has it
	Key   string `json:"key,omitempty"`
	Error string `json:"error"`
}

// Faults collects what is wrong with a configuration. Its methods open no port, write nothing, and ask no other machine.
type Faults struct {
	file      string
	lines     map[string]int
	list      []Fault
	warnings  []Fault
	addresses []listener
	forStart  bool // see AddTolerated
}

// listener is an address on which a key wants to listen.
type listener struct{ key, address, host, port string }

// Warn notes what does not keep the process from its work, and what people should know. No error is none.
func (f *Faults) Warn(key string, err error) {
	if err != nil {
		f.warnings = append(f.warnings, f.fault(key, err))
	}
}

// Add notes an error about a key. A more exact key in the error counts. No error is none.
func (f *Faults) Add(key string, err error) {
	if err != nil {
		f.list = append(f.list, f.fault(key, err))
	}
}

// AddTolerated is Add for a fault that a start only logs, or that may pass while a machine boots. It is never the reason for the exit code
// of a start, so systemd tries again.
func (f *Faults) AddTolerated(key string, err error) {
	if !f.forStart {
		f.Add(key, err)
	}
}

func (f *Faults) fault(key string, err error) Fault {
	if at, ok := errors.AsType[*keyed](At(key, err)); ok {
		key = at.key
	}
	line := 0
	for at := key; at != "" && line == 0; { // of the section, where the key is missing
		line = f.lines[at]
		at = at[:max(0, strings.LastIndexByte(at, '.'))]
	}
	return Fault{f.file, line, key, strings.TrimPrefix(redact.Text(err.Error()), f.file+": ")} // Load names the file, too
}

// Directory notes a directory that a start could neither write to nor make.
func (f *Faults) Directory(key, path string) {
	for at := path; ; at = filepath.Dir(at) {
		info, err := os.Stat(at)
		add := f.Add
		switch {
		case errors.Is(err, fs.ErrNotExist) && at != filepath.Dir(at):
			if _, missing := os.Lstat(at); missing != nil {
				continue
			}
			add, err = f.AddTolerated, fmt.Errorf("%s is a broken symbolic link", at) // its disk may be mounted later
		case err == nil && !info.IsDir():
			err = fmt.Errorf("%s is not a directory", at)
		case err == nil:
			err = writable(at)
		}
		if errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EIO) { // the disk is at fault, and not the file
			add = f.AddTolerated
		}
		if err != nil {
			add(key, fmt.Errorf("%s cannot be used by this user: %w", path, err))
		}
		return
	}
}

// Listen notes an address on which this machine cannot listen, and one that is there twice. Names are not resolved.
func (f *Faults) Listen(key, address string) {
	if err := f.listens(key, address); errors.Is(err, errNoAddress) {
		f.AddTolerated(key, err)
	} else {
		f.Add(key, err)
	}
}

// errNoAddress may pass: DHCP, a VPN or a failover gives addresses late.
var errNoAddress = errors.New("this machine has no such address")

// ListenLater is Listen for an address without which a process serves the others, and tries again.
func (f *Faults) ListenLater(key, address string) { f.Warn(key, f.listens(key, address)) }

func (f *Faults) listens(key, address string) error {
	host, port, err := net.SplitHostPort(address)
	if address == "" || err != nil {
		return nil // absent, or refused when the file was read
	}
	number, err := net.LookupPort("tcp", port)
	if err != nil {
		return fmt.Errorf("%s: %w", address, err)
	}
	here := listener{key, address, host, strconv.Itoa(number)}
	for _, l := range f.addresses {
		if number != 0 && l.port == here.port && overlap(l.host, host) {
			return fmt.Errorf("%s is also the address of %s, which is %s", address, l.key, l.address)
		}
	}
	f.addresses = append(f.addresses, here)
	ip, err := netip.ParseAddr(host)
	if err != nil || ip.IsUnspecified() || ip.IsLoopback() {
		return nil
	}
	have, err := net.InterfaceAddrs()
	for _, a := range have {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().Unmap() == ip.Unmap().WithZone("") {
			return nil
		}
	}
	if err != nil { // inside an enclave nobody may know them
		return nil
	}
	return fmt.Errorf("%s: %w", address, errNoAddress)
}

// overlap reports whether one port cannot serve both hosts. Go listens on every address of IPv4 and IPv6 for an empty one, 0.0.0.0 and [::].
func overlap(a, b string) bool {
	x, errX := netip.ParseAddr(strings.Replace(a, "localhost", "127.0.0.1", 1))
	y, errY := netip.ParseAddr(strings.Replace(b, "localhost", "127.0.0.1", 1))
	x, y = x.Unmap(), y.Unmap()
	return a == b || a == "" || b == "" || x.IsUnspecified() || y.IsUnspecified() || (errX == nil && errY == nil && x == y)
}

// Certificate warns of a certificate that does not serve, or has ended. The process starts without it, and reads it when it is there.
func (f *Faults) Certificate(key, chain, private string, now time.Time) {
	c := &Certificate{chain: chain, key: private}
	pair, err := c.pair()
	if err == nil && now.After(pair.Leaf.NotAfter) {
		err = fmt.Errorf("%s expired on %s: renew it", chain, pair.Leaf.NotAfter.Format(time.DateOnly))
	}
	f.Warn(key, err)
}

// Collateral notes a source of collateral that cannot be opened, and warns of certificates without which nothing newer is fetched.
func (f *Faults) Collateral(c *platform.Collateral, root attest.Root, now time.Time) {
	f.Add("collateral", c.Check(root))
	if end := c.AuthoritiesEnd(); !end.IsZero() && now.After(end) {
		f.Warn("collateral.ca_file", fmt.Errorf("the last certificate in %s expired on %s, so collateral cannot be fetched: use the new certificate of the PCCS, or its CA", c.CAFile, end.Format(time.DateOnly)))
	}
	if c.Dir != "" && !c.Offline {
		f.Directory("collateral.dir", c.Dir)
	}
}

// Checked is what a check prints.
type Checked struct {
	File     string  `json:"file"`
	OK       bool    `json:"ok"`
	Faults   []Fault `json:"faults"`
	Warnings []Fault `json:"warnings,omitempty"` // a start succeeds all the same
}

// Check prints what is wrong with a configuration file: what Load refuses, or else what look finds. The exit code is that of wrong usage
// if there is anything.
func Check[T any, P interface {
	*T
	Config
}](s *cli.Streams, name string, section func(*T) Log, look func(*T, *Faults)) error {
	asked := s.JSON
	f := &Faults{file: name, lines: config.Lines(name)}
	_, f.forStart = s.Out.(*startFaults)
	c, _, err := Load[T, P](s, name, section)
	s.JSON = asked // log.format is for the log
	if f.Add("", err); err == nil {
		for _, key := range emptyKeys(name, c) {
			f.Warn(key, ErrEmptyValue)
		}
		look(c, f)
	}
	return f.print(s)
}

func (f *Fault) write(w io.Writer, kind string) {
	place, key := f.File, f.Key
	if f.Line > 0 {
		place = fmt.Sprintf("%s:%d", place, f.Line)
	}
	if key != "" {
		key += ": "
	}
	fmt.Fprintf(w, "%s: %s%s%s\n", place, kind, key, cli.OneLine(f.Error))
}

// print prints the faults, and returns the exit code.
func (f *Faults) print(s *cli.Streams) error {
	done := Checked{f.file, len(f.list) == 0, append([]Fault{}, f.list...), f.warnings}
	err := s.Print(done, func(w io.Writer) {
		if done.OK {
			fmt.Fprintf(w, "%s: ok\n", f.file)
		}
		for _, fault := range f.list {
			fault.write(w, "")
		}
		for _, fault := range f.warnings {
			fault.write(w, "warning: ")
		}
	})
	if err != nil || done.OK {
		return err
	}
	return cli.Ended(cli.ExitUsage)
}
