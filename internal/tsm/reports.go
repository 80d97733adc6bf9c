package tsm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// reportDir is where the kernel makes reports: a directory that is created there
// is an entry, whose files take the report data and give the quote
// (Documentation/ABI/testing/configfs-tsm-report of Linux).
const reportDir = "/sys/kernel/config/tsm/report"

const (
	// patience bounds the waiting for a device that is busy. The kernel gives the host
	// 30 s for one quote, and the quote before ours may have all of them left.
	patience   = 45 * time.Second
	firstPause = 50 * time.Millisecond // doubles up to lastPause
	lastPause  = time.Second

	maxDisturbed = 3 // entries given up because somebody else wrote to them
)

var (
	// ErrDisturbed says that somebody else writes to the entries that this process makes.
	ErrDisturbed = errors.New("another process is writing to this program's entry in " + reportDir)
	// ErrProvider says that the machine is a guest of another maker.
	ErrProvider = errors.New("the kernel provides reports for another kind of TEE")
)

// Provider is a maker's driver behind configfs-tsm.
type Provider struct {
	Name   string // what the kernel calls it, in an entry's file provider
	Module string // that has it
	Guest  string // what people call such a machine
	Flag   string // of the processor, in /proc/cpuinfo, that every such guest shows; empty if there is none
	Sign   string // a path below /sys that every such guest has, also without the module; empty if there is none
	Levels bool   // its reports are for a privilege level
}

// Reports makes reports through configfs.
type Reports struct {
	Kernel   Kernel
	Provider Provider
}

// Probe says whether this kernel makes reports of the provider. If not, the error is a Fault.
func (r Reports) Probe() error {
	if err := r.probe(); err != nil {
		return r.explain(err)
	}
	return nil
}

// probe makes an entry: the directory is there also where no driver is.
func (r Reports) probe() error {
	e, err := r.open()
	if err != nil {
		return err
	}
	defer e.close()
	provider, err := e.read("provider", 64)
	if err != nil {
		return err
	}
	if name := strings.TrimSpace(string(provider)); name != r.Provider.Name {
		return fmt.Errorf("%w: %.32q, want %q", ErrProvider, name, r.Provider.Name)
	}
	return nil
}

// Make returns what the kernel answers to data, at most limit+1 bytes. Where it is
// busy the request is made again.
func (r Reports) Make(ctx context.Context, data []byte, limit int) ([]byte, error) {
	raw, _, err := r.MakeWith(ctx, data, limit, "")
	return raw, err
}

// MakeWith is Make, and returns another file of the same answer, too, at most limit+1 bytes.
func (r Reports) MakeWith(ctx context.Context, data []byte, limit int, other string) (raw, more []byte, err error) {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	pause, disturbed := firstPause, 0
	for {
		raw, more, err := r.once(data, limit, other)
		if errors.Is(err, ErrDisturbed) {
			disturbed++
		} else if !Busy(err) {
			return raw, more, err
		}
		if disturbed == maxDisturbed {
			return nil, nil, err
		}
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-limited.Done():
			timer.Stop()
			if ctx.Err() != nil {
				return nil, nil, fmt.Errorf("%w: %w", ctx.Err(), err)
			}
			return nil, nil, err
		}
		pause = min(2*pause, lastPause)
	}
}

// Busy reports whether an error passes: another quote is being made, or a signal
// ended the kernel's waiting for ours, and the host still works on it.
func Busy(err error) bool {
	for _, passing := range []syscall.Errno{syscall.EBUSY, syscall.EAGAIN, syscall.EINTR} {
		if errors.Is(err, passing) {
			return true
		}
	}
	return false
}

// once asks for a quote in an entry of its own.
func (r Reports) once(data []byte, limit int, other string) (raw, more []byte, err error) {
	e, err := r.open()
	if err != nil {
		return nil, nil, err
	}
	defer e.close()
	if r.Provider.Levels {
		if err := e.useOwnLevel(); err != nil {
			return nil, nil, err
		}
	}
	before, err := e.generation()
	if err != nil {
		return nil, nil, err
	}
	if err := e.kernel.Write(path.Join(e.dir, "inblob"), data); err != nil {
		return nil, nil, err
	}
	if raw, err = e.read("outblob", limit+1); err != nil {
		return nil, nil, err
	}
	if other != "" {
		if more, err = e.read(other, limit+1); err != nil {
			return nil, nil, err
		}
	}
	// Each write counts: the quote is ours if there was one, and it was ours.
	if after, err := e.generation(); err != nil {
		return nil, nil, err
	} else if after != before+1 {
		return nil, nil, ErrDisturbed
	}
	return raw, more, nil
}

// entry is one of our own.
type entry struct {
	kernel Kernel
	dir    string
}

func (r Reports) open() (entry, error) {
	e := entry{r.Kernel, path.Join(reportDir, "claviger-"+rand.Text())}
	return e, e.kernel.Mkdir(e.dir)
}

// close removes the entry. If that fails, an entry without use is left until the next boot.
func (e entry) close() { _ = e.kernel.Remove(e.dir) }

func (e entry) read(name string, limit int) ([]byte, error) {
	return e.kernel.Read(path.Join(e.dir, name), limit)
}

// useOwnLevel asks for the privilege level of this kernel. A new entry asks for level 0, which the firmware refuses below an SVSM.
func (e entry) useOwnLevel() error {
	floor, err := e.read("privlevel_floor", 32)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case strings.TrimSpace(string(floor)) == "0":
		return nil
	}
	return e.kernel.Write(path.Join(e.dir, "privlevel"), floor)
}

func (e entry) generation() (uint64, error) {
	text, err := e.read("generation", 32)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
}
