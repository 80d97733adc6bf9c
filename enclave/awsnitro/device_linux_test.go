package awsnitro

import (
	"bytes"
	"errors"
	"io"
	"os"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"
	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/testing/swtpmtest"
	"github.com/claviger/claviger/internal/tsm"
)

// otherDevice is a kernel with another TPM.
type otherDevice struct {
	tsm.Kernel
	open func() (io.ReadWriteCloser, error)
}

func (k otherDevice) Open(string) (io.ReadWriteCloser, error) { return k.open() }

// swtpm refuses an NV index of the size that AWS needs, as a t3 instance does. With a smaller index, every step works except AWS's own
// command.
func TestSWTPM(t *testing.T) {
	t.Parallel()
	open := swtpmtest.Start(t)
	_, err := quoteOn(t.Context(), otherDevice{newKernel(t, newWorld(), enclave.NitroTPM), open}, enclave.NitroTPM, [64]byte{})
	wantFault(t, "8,192 bytes", err, tsm.NeedRoom, "as on a t3")

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	device, err := open()
	must(err)
	defer device.Close()
	tpm := transport.FromReadWriter(device)
	item, err := cbor.Marshal(bytes.Repeat([]byte("abc"), 300))
	must(err)
	var x *nvIndex
	for range 2 { // the second round finds the index of the first
		x, err = defineIndex(tpm, 2048)
		must(err)
		must(x.write(item))
	}
	if got, err := x.readItem(); err != nil || !bytes.HasPrefix(got, item) || len(got) != 2*pieceSize {
		t.Errorf("%d bytes, %v", len(got), err)
	}
	if err := x.runCommand(nsmCommand); !errors.Is(err, tpm2.TPMRCCommandCode) {
		t.Errorf("AWS's command: %v", err)
	}
	// NV_WriteLock has the form of AWS's command. The TPM checks the password first, and then finds that this index has no lock.
	if err := x.runCommand(tpm2.TPMCCNVWriteLock); !errors.Is(err, tpm2.TPMRCAttributes) {
		t.Errorf("with the password: %v", err)
	}
	x.password = []byte("wrong")
	if err := x.runCommand(tpm2.TPMCCNVWriteLock); !errors.Is(err, tpm2.TPMRCAuthFail) {
		t.Errorf("with another password: %v", err)
	}
	must(x.remove())
	if _, err := x.readPublic(); !errors.Is(err, tpm2.TPMRCHandle) {
		t.Errorf("after the removal: %v", err)
	}
}

// A read of /dev/tpm0 does not block until the response is ready, so Quote must wait for it. A socket with a slow first response simulates
// that. The test is not parallel, because it ends a thread, which could be the parent of another test's swtpm.
func TestNonBlockingTPMDevice(t *testing.T) {
	k := newKernel(t, newWorld(), enclave.NitroTPM)
	behind, err := k.Open(tpmDevice)
	if err != nil {
		t.Fatal(err)
	}
	open := func() (io.ReadWriteCloser, error) {
		if err := blockRoutineSignals(); err != nil {
			return nil, err
		}
		pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_SEQPACKET|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			return nil, err
		}
		go serveSlowly(os.NewFile(uintptr(pair[1]), "kernel"), behind)
		return os.NewFile(uintptr(pair[0]), tpmDevice), syscall.SetsockoptTimeval(pair[0], syscall.SOL_SOCKET, syscall.SO_RCVTIMEO, &syscall.Timeval{Usec: 1})
	}
	if _, err := quoteOn(t.Context(), otherDevice{k, open}, enclave.NitroTPM, [64]byte{}); err != nil {
		t.Error(err)
	}
}

// blockRoutineSignals keeps preemption and ended children from interrupting this goroutine, because go-tpm does not repeat an
// interrupted poll. A real device has its answer ready before the poll; see tsm.Linux.Open. The thread ends with the goroutine.
func blockRoutineSignals() error {
	runtime.LockOSThread()
	var signals unix.Sigset_t
	signals.Val[0] = 1<<(unix.SIGURG-1) | 1<<(unix.SIGCHLD-1)
	return unix.PthreadSigmask(unix.SIG_BLOCK, &signals, nil)
}

func serveSlowly(socket *os.File, tpm io.ReadWriter) {
	defer socket.Close()
	buffer := make([]byte, 4096)
	for delay := 50 * time.Millisecond; ; delay = 0 {
		n, err := socket.Read(buffer)
		if err != nil {
			return
		}
		time.Sleep(delay)
		_, _ = tpm.Write(buffer[:n]) // the fake has no errors
		n, _ = tpm.Read(buffer)
		_, _ = socket.Write(buffer[:n]) // the next read fails too
	}
}
