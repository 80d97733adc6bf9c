//go:build linux

package guest

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// A new network namespace is like a Nitro Enclave: its loopback interface is down.
func TestLoopbackIsBroughtUp(t *testing.T) {
	runtime.LockOSThread() // never unlocked, so the thread ends with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("SKIPPED: this system does not let a process have a network namespace: %v", err)
	}
	connect := func() error {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer listener.Close()
		conn, err := net.Dial("tcp", listener.Addr().String())
		if err != nil {
			return err
		}
		return conn.Close()
	}
	if connect() == nil {
		t.Fatal("control: loopback works before it is up")
	}
	if err := bringUpLoopback(); err != nil {
		t.Fatal(err)
	}
	if err := connect(); err != nil {
		t.Error(err)
	}
}

func TestQuoteDeviceIsReservedForRoot(t *testing.T) {
	t.Parallel()
	device := filepath.Join(t.TempDir(), "nsm")
	if err := reserveForRoot(device); err != nil {
		t.Errorf("on a platform without the device: %v", err)
	}
	if err := errors.Join(os.WriteFile(device, nil, 0o666), os.Chmod(device, 0o666), reserveForRoot(device)); err != nil {
		t.Fatal(err)
	}
	if mode := must(os.Stat(device))(t).Mode(); mode != 0o600 {
		t.Errorf("the device has the mode %v", mode)
	}
}
