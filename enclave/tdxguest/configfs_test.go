package tdxguest

import (
	"context"
	"errors"
	"io/fs"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/tsm"
)

// On a machine that cannot make quotes, Open fails, and tells the operator what is missing.
func TestOpenSaysWhatIsMissing(t *testing.T) {
	for name, c := range map[string]struct {
		kernel tsm.Kernel
		is     error
		words  []string
	}{
		"no driver":      {&fake{}, syscall.ENXIO, []string{"load the module tdx_guest"}},
		"another TEE":    {&fake{provider: "sev_guest"}, tsm.ErrProvider, []string{"not an Intel TDX guest", "sev_guest"}},
		"no configfs":    {mkdirFailingKernel{newFakeGuest(), syscall.ENOENT}, syscall.ENOENT, []string{"Linux 6.7", "modprobe tdx_guest"}},
		"not root":       {mkdirFailingKernel{newFakeGuest(), syscall.EACCES}, syscall.EACCES, []string{"only root"}},
		"no device":      {&fake{provider: provider.Name, reportErr: &fs.PathError{Path: device, Err: syscall.ENOENT}}, syscall.ENOENT, []string{device, "DeviceAllow="}},
		"lack of memory": {mkdirFailingKernel{newFakeGuest(), syscall.ENOMEM}, syscall.ENOMEM, nil},
	} {
		tee, err := OpenOn(c.kernel)
		if tee != nil {
			t.Errorf("%s: opened", name)
		}
		wantErrorWith(t, name, err, enclave.ErrUnsupported, c.words...)
		wantErrorWith(t, name, err, c.is)
	}
}

// A device that is busy is asked again, with pauses; one that stays busy, or whose
// host does not answer, gives an error that says so.
func TestQuoteFromABusyDevice(t *testing.T) {
	always := func(err error) []error {
		out := make([]error, 1000)
		for i := range out {
			out[i] = err
		}
		return out
	}
	for _, c := range []struct {
		name        string
		fake        *fake
		is          error // nil: a quote in the end
		words       string
		least, most time.Duration
	}{
		{"at once", &fake{}, nil, "", 0, 0},
		{"slow", &fake{takes: 1020 * time.Millisecond}, nil, "", 1020 * time.Millisecond, 1020 * time.Millisecond},
		{"busy twice", &fake{errs: []error{syscall.EBUSY, syscall.EBUSY}}, nil, "", 150 * time.Millisecond, 150 * time.Millisecond},
		{"would block", &fake{errs: []error{syscall.EWOULDBLOCK}}, nil, "", 50 * time.Millisecond, 50 * time.Millisecond},
		{"a signal, then busy with it", &fake{errs: []error{syscall.EINTR, syscall.EBUSY}}, nil, "", 150 * time.Millisecond, 150 * time.Millisecond},
		{"busy for ever", &fake{errs: always(syscall.EBUSY)}, syscall.EBUSY, "stayed busy", 45 * time.Second, 45 * time.Second},
		{"no host", &fake{errs: []error{syscall.ETIMEDOUT}, takes: 30 * time.Second}, syscall.ETIMEDOUT, "quote generation service", 30 * time.Second, 30 * time.Second},
		{"a host that fails", &fake{errs: []error{syscall.EIO}}, syscall.EIO, "quote generation service", 0, 0},
		{"disturbed twice", &fake{disturb: 2}, nil, "", 150 * time.Millisecond, 150 * time.Millisecond},
		{"disturbed again and again", &fake{disturb: 100}, tsm.ErrDisturbed, "another process", 150 * time.Millisecond, 150 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			c.fake.provider = provider.Name
			tee := openFake(t, c.fake)
			start := time.Now()
			quote, err := tee.Quote(t.Context(), [64]byte{1})
			if took := time.Since(start); took < c.least || took > c.most {
				t.Errorf("%s: took %v, want %v to %v", c.name, took, c.least, c.most)
			}
			if c.is == nil && (err != nil || quote == nil) {
				t.Errorf("%s: Quote: %v, want a quote", c.name, err)
			}
			if c.is != nil {
				wantErrorWith(t, c.name, err, c.is, c.words)
			}
			if len(c.fake.entries) != 0 {
				t.Errorf("%s: %d entries are left", c.name, len(c.fake.entries))
			}
		})
	}
}

// The device makes one quote at a time. A caller that times out in the queue causes no quote.
func TestQuotesAreSerialized(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeGuest()
		f.takes = time.Second
		tee := openFake(t, f)
		start := time.Now()
		var wg sync.WaitGroup
		for i := range 3 {
			wg.Go(func() {
				if _, err := tee.Quote(t.Context(), [64]byte{byte(i)}); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		hurried, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		for range 10 {
			wg.Go(func() {
				if _, err := tee.Quote(hurried, [64]byte{0xff}); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Quote with a deadline in the queue = %v, want DeadlineExceeded", err)
				}
			})
		}
		wg.Wait()
		if took := time.Since(start); took != 3*time.Second || f.made != 3 {
			t.Errorf("%d quotes in %v, want 3 in 3 s", f.made, took)
		}
	})
}

// The kernel cannot be interrupted; a caller that gives up returns all the same,
// and the device serves the next one when it is done.
func TestCancelledQuoteReturnsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeGuest()
		f.takes = 10 * time.Second
		tee := openFake(t, f)
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := tee.Quote(ctx, [64]byte{}); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Second {
			t.Errorf("Quote = %v after %v, want DeadlineExceeded after 1s", err, time.Since(start))
		}
		if _, err := tee.Quote(t.Context(), [64]byte{}); err != nil || time.Since(start) != 20*time.Second {
			t.Errorf("the next: %v after %v", err, time.Since(start))
		}
	})
}
