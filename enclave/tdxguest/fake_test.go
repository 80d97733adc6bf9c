package tdxguest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/tsm"
)

// fake is the kernel's side of configfs-tsm: entries that appear with their files,
// a generation that counts writes, and one device for all entries.
type fake struct {
	provider string        // "": the directory is there, and no driver
	takes    time.Duration // one quote
	errs     []error       // what the next reads of a quote give instead, nil for a quote
	disturb  int           // the number of quotes whose input another process overwrites
	version  uint16        // of the quotes; 0 means 4
	bodySize int           // 0: that of version 4
	mangle   func(quote []byte) []byte

	identity  []byte // of a report; nil: that of the quotes
	extends   int    // the number of quotes just before and after which a program extends RTMR3
	rtmr3     byte
	reportErr error

	mu      sync.Mutex
	entries map[string]*fakeEntry
	made    int // quotes that were begun
	device  sync.Mutex
}

type fakeEntry struct {
	generation int
	inblob     []byte
}

// newFakeGuest returns the fake kernel of a working TDX guest.
func newFakeGuest() *fake { return &fake{provider: provider.Name} }

func (f *fake) Mkdir(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if path.Dir(dir) != "/sys/kernel/config/tsm/report" {
		return &fs.PathError{Op: "mkdir", Path: dir, Err: syscall.ENOENT}
	}
	if f.provider == "" {
		return &fs.PathError{Op: "mkdir", Path: dir, Err: syscall.ENXIO}
	}
	if f.entries[dir] != nil {
		return &fs.PathError{Op: "mkdir", Path: dir, Err: syscall.EEXIST}
	}
	if f.entries == nil {
		f.entries = map[string]*fakeEntry{}
	}
	f.entries[dir] = &fakeEntry{}
	return nil
}

func (f *fake) Remove(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.entries[dir] == nil {
		return &fs.PathError{Op: "rmdir", Path: dir, Err: syscall.ENOENT}
	}
	delete(f.entries, dir)
	return nil
}

func (f *fake) Write(name string, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	e := f.entries[path.Dir(name)]
	if e == nil || path.Base(name) != "inblob" || len(data) > 64 {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.EINVAL}
	}
	e.inblob, e.generation = bytes.Clone(data), e.generation+1
	return nil
}

func (f *fake) Read(name string, limit int) ([]byte, error) {
	switch name {
	case "/proc/cpuinfo":
		return []byte("processor\t: 0\nflags\t\t: fpu tdx_guest sse\n"), nil
	case "/proc/self/mounts":
		return []byte("configfs /sys/kernel/config configfs rw 0 0\n"), nil
	}
	f.mu.Lock()
	e := f.entries[path.Dir(name)]
	f.mu.Unlock()
	if e == nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
	}
	var out []byte
	switch path.Base(name) {
	case "provider":
		out = []byte(f.provider + "\n")
	case "generation":
		f.mu.Lock()
		out = fmt.Appendf(nil, "%d\n", e.generation)
		f.mu.Unlock()
	case "outblob":
		var err error
		if out, err = f.makeQuote(e); err != nil {
			return nil, &fs.PathError{Op: "read", Path: name, Err: err}
		}
	default:
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
	}
	return out[:min(len(out), limit)], nil
}

// makeQuote makes a quote for an entry. The device is slow, and serves one entry at a time.
func (f *fake) makeQuote(e *fakeEntry) ([]byte, error) {
	f.device.Lock()
	defer f.device.Unlock()
	time.Sleep(f.takes)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.made++
	if f.disturb > 0 {
		f.disturb--
		e.inblob, e.generation = make([]byte, 64), e.generation+1
	}
	if len(f.errs) > 0 {
		err := f.errs[0]
		f.errs = f.errs[1:]
		if err != nil {
			return nil, err
		}
	}
	if e.inblob == nil {
		return nil, syscall.EINVAL
	}
	if f.extends == 0 {
		return f.quoteOver([64]byte(e.inblob)), nil
	}
	f.extends--
	f.rtmr3++
	defer func() { f.rtmr3++ }()
	return f.quoteOver([64]byte(e.inblob)), nil
}

// identity stands for the attributes and measurement registers of the fake TD.
var identity = bytes.Repeat([]byte("claviger"), identitySize/8)

const rtmr3 = identitySize - 48

func (f *fake) Open(name string) (io.ReadWriteCloser, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
}

func (f *fake) Ioctl(name string, request uintptr, buffer []byte, _ ...tsm.Pointer) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if name != device || request != getReport || len(buffer) != 64+reportSize {
		return syscall.ENOTTY
	}
	report := buffer[64:]
	copy(report[identityInReport:], identity)
	if f.identity != nil {
		copy(report[identityInReport:], f.identity)
	}
	report[identityInReport+rtmr3] += f.rtmr3
	return f.reportErr
}

// quoteOver is a quote with 9 bytes of signature data.
func (f *fake) quoteOver(reportData [64]byte) []byte {
	version, bodySize := f.version, f.bodySize
	if version == 0 {
		version = 4
	}
	if bodySize == 0 {
		bodySize = body10Size
	}
	quote := make([]byte, headerSize)
	binary.LittleEndian.PutUint16(quote, version)
	binary.LittleEndian.PutUint32(quote[4:], teeTypeTDX)
	if version == 5 {
		quote = binary.LittleEndian.AppendUint16(quote, 3)
		quote = binary.LittleEndian.AppendUint32(quote, uint32(bodySize))
	}
	body := make([]byte, bodySize)
	copy(body[reportDataAt:], reportData[:])
	copy(body[identityInQuote:], identity)
	body[identityInQuote+rtmr3] += f.rtmr3
	quote = append(quote, body...)
	quote = binary.LittleEndian.AppendUint32(quote, 9)
	quote = append(quote, bytes.Repeat([]byte{0xee}, 9)...)
	if f.mangle != nil {
		quote = f.mangle(quote)
	}
	return quote
}

func openFake(t *testing.T, f *fake) *TEE {
	t.Helper()
	tee, err := OpenOn(f)
	if err != nil {
		t.Fatal(err)
	}
	if len(f.entries) != 0 {
		t.Errorf("Open left %d entries", len(f.entries))
	}
	return tee
}

// mkdirFailingKernel is a kernel whose Mkdir fails.
type mkdirFailingKernel struct {
	tsm.Kernel
	err error
}

func (r mkdirFailingKernel) Mkdir(dir string) error {
	return &fs.PathError{Op: "mkdir", Path: dir, Err: r.err}
}

// wantErrorWith fails the test unless err is target and has all of the words.
func wantErrorWith(t *testing.T, name string, err, target error, words ...string) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Errorf("%s: %v; want %v", name, err, target)
		return
	}
	for _, word := range words {
		if !strings.Contains(err.Error(), word) {
			t.Errorf("%s: %q does not say %q", name, err, word)
		}
	}
}
