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

// reportDir is the configfs directory for reports. Each directory that is created in it is an entry, with files for writing the report data
// and for reading the quote (Documentation/ABI/testing/configfs-tsm-report of Linux).
const reportDir = "/sys/kernel/config/tsm/report"

const (
	// busyTimeout limits the retries while the device is busy. The kernel allows the host 30 s for one quote, and the request before ours
	// may have only just begun.
	busyTimeout = 45 * time.Second
	firstPause  = 50 * time.Millisecond // doubles up to maxPause
	maxPause    = time.Second

	maxDisturbed = 3 // attempts that may fail with ErrDisturbed before MakeWith gives up
)

var (
	// ErrDisturbed means that another process writes to the entries that this process creates.
	ErrDisturbed = errors.New("another process is writing to this program's entry in " + reportDir)
	// ErrProvider means that the machine is a guest of another vendor.
	ErrProvider = errors.New("the kernel provides reports for another kind of TEE")
)

// Provider describes a vendor's driver for configfs-tsm.
type Provider struct {
	Name   string // the driver's name in the file "provider" of an entry
	Module string // the kernel module that contains the driver
	Guest  string // the name for such a machine in messages
	Flag   string // a processor flag in /proc/cpuinfo that every such guest has; empty if there is none
	Sign   string // a path below /sys that every such guest has, even without the module; empty if there is none
	Levels bool   // each report is requested for a privilege level
}

// Reports requests reports through configfs.
type Reports struct {
	Kernel   Kernel
	Provider Provider
}

// Probe checks that this kernel produces reports of the provider. If it does not, the error is a Fault.
func (r Reports) Probe() error {
	if err := r.checkProvider(); err != nil {
		return r.diagnose(err)
	}
	return nil
}

// checkProvider creates an entry and compares its provider. Checking for reportDir would not be enough, because that exists even without a
// driver.
func (r Reports) checkProvider() error {
	e, err := r.createEntry()
	if err != nil {
		return err
	}
	defer e.remove()
	provider, err := e.readFile("provider", 64)
	if err != nil {
		return err
	}
	if name := strings.TrimSpace(string(provider)); name != r.Provider.Name {
		return fmt.Errorf("%w: %.32q, want %q", ErrProvider, name, r.Provider.Name)
	}
	return nil
}

// Make returns the kernel's report over data. It reads at most limit+1 bytes, so that the caller can detect an oversized report. It retries
// while the device is busy.
func (r Reports) Make(ctx context.Context, data []byte, limit int) ([]byte, error) {
	raw, _, err := r.MakeWith(ctx, data, limit, "")
	return raw, err
}

// MakeWith is like Make, but also reads extraFile from the same entry, and returns up to limit+1 bytes of it. An empty extraFile
// means none.
func (r Reports) MakeWith(ctx context.Context, data []byte, limit int, extraFile string) (raw, extra []byte, err error) {
	limited, cancel := context.WithTimeout(ctx, busyTimeout)
	defer cancel()
	pause := firstPause
	disturbed := 0
	for {
		raw, extra, err := r.requestReport(data, limit, extraFile)
		if errors.Is(err, ErrDisturbed) {
			disturbed++
		} else if !Busy(err) {
			return raw, extra, err // success, or an error that a retry cannot fix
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
		pause = min(2*pause, maxPause)
	}
}

// Busy reports whether an error is transient. Either another quote is in progress, or a signal has interrupted the kernel's wait for ours
// while the host is still working on it.
func Busy(err error) bool {
	for _, transient := range []syscall.Errno{syscall.EBUSY, syscall.EAGAIN, syscall.EINTR} {
		if errors.Is(err, transient) {
			return true
		}
	}
	return false
}

// requestReport makes one attempt to get a report, in a new entry.
func (r Reports) requestReport(data []byte, limit int, extraFile string) (raw, extra []byte, err error) {
	e, err := r.createEntry()
	if err != nil {
		return nil, nil, err
	}
	defer e.remove()
	if r.Provider.Levels {
		if err := e.useOwnLevel(); err != nil {
			return nil, nil, err
		}
	}

	before, err := e.readGeneration()
	if err != nil {
		return nil, nil, err
	}
	if err := e.kernel.Write(path.Join(e.dir, "inblob"), data); err != nil {
		return nil, nil, err
	}
	raw, err = e.readFile("outblob", limit+1)
	if err != nil {
		return nil, nil, err
	}
	if extraFile != "" {
		extra, err = e.readFile(extraFile, limit+1)
		if err != nil {
			return nil, nil, err
		}
	}

	// Every write to the entry increments its generation. If ours was the only write, the report is over our data.
	after, err := e.readGeneration()
	if err != nil {
		return nil, nil, err
	}
	if after != before+1 {
		return nil, nil, ErrDisturbed
	}
	return raw, extra, nil
}

// entry is a directory in reportDir that this process has created.
type entry struct {
	kernel Kernel
	dir    string
}

func (r Reports) createEntry() (entry, error) {
	e := entry{r.Kernel, path.Join(reportDir, "claviger-"+rand.Text())}
	return e, e.kernel.Mkdir(e.dir)
}

// remove deletes the entry. If that fails, the unused entry remains until the next boot.
func (e entry) remove() { _ = e.kernel.Remove(e.dir) }

func (e entry) readFile(name string, limit int) ([]byte, error) {
	return e.kernel.Read(path.Join(e.dir, name), limit)
}

// useOwnLevel makes the entry request the privilege level at which this kernel runs. A new entry requests level 0, which the firmware refuses
// if the guest runs under an SVSM.
func (e entry) useOwnLevel() error {
	floor, err := e.readFile("privlevel_floor", 32)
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

func (e entry) readGeneration() (uint64, error) {
	text, err := e.readFile("generation", 32)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
}
