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

// keyError is an error about one key of a configuration file.
type keyError struct {
	key string
	error
}

func (e *keyError) Unwrap() error { return e.error }

// At attaches a configuration key, such as "listen.peer", to an error. It returns err unchanged if it is nil or already
// has a key.
func At(key string, err error) error {
	if _, known := errors.AsType[*keyError](err); err == nil || known {
		return err
	}
	return &keyError{key, err}
}

// Fault is one error or warning about a configuration.
type Fault struct {
	File  string `json:"file"`
	Line  int    `json:"line,omitempty"` // the line of the key, or else of its section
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

	afterFailedStart bool // leave out the faults that must not change the exit code; see AddTolerated
}

// listener is a listen address, together with the configuration key that sets it.
type listener struct{ key, address, host, port string }

// Warn records a problem that does not prevent the daemon from running. It ignores a nil error.
func (f *Faults) Warn(key string, err error) {
	if err != nil {
		f.warnings = append(f.warnings, f.newFault(key, err))
	}
}

// Add records an error about a key. If err already has a key from At, that one is used. Add ignores a nil error.
func (f *Faults) Add(key string, err error) {
	if err != nil {
		f.list = append(f.list, f.newFault(key, err))
	}
}

// AddTolerated is like Add, for a fault that the daemon only logs when it starts, or that may disappear while the machine
// boots. Only --check reports such a fault. It never changes the exit code of a failed start, so systemd keeps restarting
// the daemon.
func (f *Faults) AddTolerated(key string, err error) {
	if !f.afterFailedStart {
		f.Add(key, err)
	}
}

func (f *Faults) newFault(key string, err error) Fault {
	if at, ok := errors.AsType[*keyError](At(key, err)); ok {
		key = at.key
	}
	// If the key is not in the file, use the line of the closest section that contains it.
	line := 0
	for at := key; at != "" && line == 0; {
		line = f.lines[at]
		at = at[:max(0, strings.LastIndexByte(at, '.'))] // "a.b" becomes "a", and "a" becomes ""
	}
	message := strings.TrimPrefix(redact.Text(err.Error()), f.file+": ") // the errors of Load begin with the file's name
	return Fault{File: f.file, Line: line, Key: key, Error: message}
}

// Directory records a fault if the daemon could neither write to the directory nor create it.
func (f *Faults) Directory(key, path string) {
	brokenLink, err := checkDirectory(path)
	if err == nil {
		return
	}
	// The target of a broken link may be mounted later. A read-only or failing disk is not the configuration's fault.
	tolerated := brokenLink || errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EIO)
	err = fmt.Errorf("%s cannot be used by this user: %w", path, err)
	if tolerated {
		f.AddTolerated(key, err)
	} else {
		f.Add(key, err)
	}
}

// checkDirectory verifies that path, or else its closest existing ancestor, is a writable directory.
func checkDirectory(path string) (brokenLink bool, err error) {
	for at := path; ; at = filepath.Dir(at) {
		info, err := os.Stat(at)
		switch {
		case errors.Is(err, fs.ErrNotExist) && at != filepath.Dir(at): // missing and not the root: try the parent next
			if _, err := os.Lstat(at); err == nil {
				return true, fmt.Errorf("%s is a broken symbolic link", at)
			}
		case err != nil:
			return false, err
		case !info.IsDir():
			return false, fmt.Errorf("%s is not a directory", at)
		default:
			return false, checkWritable(at)
		}
	}
}

// Listen records a fault if this machine cannot listen on the address, or if another key uses it too. It does not resolve
// host names.
func (f *Faults) Listen(key, address string) {
	if err := f.checkListenAddress(key, address); errors.Is(err, errNoAddress) {
		f.AddTolerated(key, err)
	} else {
		f.Add(key, err)
	}
}

// errNoAddress may be temporary, because DHCP, a VPN or a failover can assign an address late.
var errNoAddress = errors.New("this machine has no such address")

// ListenLater is like Listen, but records only a warning. It is for an optional listener, which the daemon keeps retrying
// while it serves on its other addresses.
func (f *Faults) ListenLater(key, address string) { f.Warn(key, f.checkListenAddress(key, address)) }

func (f *Faults) checkListenAddress(key, address string) error {
	host, port, err := net.SplitHostPort(address)
	if address == "" || err != nil {
		return nil // the address is not set, or Resolve has already refused it
	}
	number, err := net.LookupPort("tcp", port)
	if err != nil {
		return fmt.Errorf("%s: %w", address, err)
	}
	wanted := listener{key: key, address: address, host: host, port: strconv.Itoa(number)}
	for _, l := range f.addresses {
		if number != 0 && l.port == wanted.port && hostsOverlap(l.host, host) { // port 0 picks a free port, and never conflicts
			return fmt.Errorf("%s is also the address of %s, which is %s", address, l.key, l.address)
		}
	}
	f.addresses = append(f.addresses, wanted)

	ip, err := netip.ParseAddr(host)
	if err != nil || ip.IsUnspecified() || ip.IsLoopback() {
		return nil
	}
	// An IP address that is neither a wildcard nor loopback must belong to one of this machine's interfaces.
	local, err := net.InterfaceAddrs()
	for _, a := range local {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().Unmap() == ip.Unmap().WithZone("") {
			return nil
		}
	}
	if err != nil { // an enclave may be unable to list the interfaces
		return nil
	}
	return fmt.Errorf("%s: %w", address, errNoAddress)
}

// hostsOverlap reports whether two listeners on these hosts would conflict on the same port. For an empty host, 0.0.0.0 and
// [::], Go listens on all IPv4 and IPv6 addresses.
func hostsOverlap(a, b string) bool {
	x, errX := netip.ParseAddr(strings.Replace(a, "localhost", "127.0.0.1", 1))
	y, errY := netip.ParseAddr(strings.Replace(b, "localhost", "127.0.0.1", 1))
	x = x.Unmap()
	y = y.Unmap()
	anyWildcard := a == "" || b == "" || x.IsUnspecified() || y.IsUnspecified()
	sameIP := errX == nil && errY == nil && x == y
	return a == b || anyWildcard || sameIP
}

// Certificate records a warning if a certificate cannot be loaded or has expired. That is not an error, because the daemon
// starts without the certificate, and loads it once it exists.
func (f *Faults) Certificate(key, chain, private string, now time.Time) {
	c := &Certificate{chain: chain, key: private}
	pair, err := c.loadKeyPair()
	if err != nil {
		f.Warn(key, err)
		return
	}
	if now.After(pair.Leaf.NotAfter) {
		f.Warn(key, fmt.Errorf("%s expired on %s: renew it", chain, pair.Leaf.NotAfter.Format(time.DateOnly)))
	}
}

// Collateral records a fault if the source of collateral cannot be opened. It records a warning if the certificates in
// collateral.ca_file have expired, because no newer collateral can then be fetched.
func (f *Faults) Collateral(c *platform.Collateral, root attest.Root, now time.Time) {
	f.Add("collateral", c.Check(root))
	if end := c.AuthoritiesEnd(); !end.IsZero() && now.After(end) {
		f.Warn("collateral.ca_file", fmt.Errorf(
			"the last certificate in %s expired on %s, so collateral cannot be fetched: use the new certificate of the PCCS, or its CA",
			c.CAFile, end.Format(time.DateOnly)))
	}
	if c.Dir != "" && !c.Offline {
		f.Directory("collateral.dir", c.Dir)
	}
}

// Checked is the result of --check.
type Checked struct {
	File     string  `json:"file"`
	OK       bool    `json:"ok"`
	Faults   []Fault `json:"faults"`
	Warnings []Fault `json:"warnings,omitempty"` // these do not prevent a start
}

// Check implements --check. It loads the configuration file, calls inspect if that succeeds, and prints all faults. If
// there are any, it returns an error that causes the exit code for wrong usage. For logSectionOf, see [Load].
func Check[T any, P interface {
	*T
	Config
}](s *cli.Streams, file string, logSectionOf func(*T) Log, inspect func(*T, *Faults)) error {
	wantsJSON := s.JSON
	f := &Faults{file: file, lines: config.Lines(file), afterFailedStart: runsAfterFailedStart(s)}
	c, _, err := Load[T, P](s, file, logSectionOf)
	s.JSON = wantsJSON // Load applies log.format, which must not affect this report
	if err != nil {
		f.Add("", err)
		return f.printReport(s)
	}
	for _, key := range emptyKeys(file, c) {
		f.Warn(key, ErrEmptyValue)
	}
	inspect(c, f)
	return f.printReport(s)
}

func (f *Fault) write(w io.Writer, kind string) {
	place := f.File
	key := f.Key
	if f.Line > 0 {
		place = fmt.Sprintf("%s:%d", place, f.Line)
	}
	if key != "" {
		key += ": "
	}
	fmt.Fprintf(w, "%s: %s%s%s\n", place, kind, key, cli.OneLine(f.Error))
}

// printReport prints the faults and warnings. If there are faults, it returns an error that only sets the exit code.
func (f *Faults) printReport(s *cli.Streams) error {
	report := Checked{File: f.file, OK: len(f.list) == 0, Faults: append([]Fault{}, f.list...), Warnings: f.warnings}
	err := s.Print(report, func(w io.Writer) {
		if report.OK {
			fmt.Fprintf(w, "%s: ok\n", f.file)
		}
		for _, fault := range f.list {
			fault.write(w, "")
		}
		for _, fault := range f.warnings {
			fault.write(w, "warning: ")
		}
	})
	if err != nil || report.OK {
		return err
	}
	return cli.Ended(cli.ExitUsage)
}
