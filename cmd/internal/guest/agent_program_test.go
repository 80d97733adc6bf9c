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

// Both 'run' and 'agent' call newDelivery. This test is not parallel, because it replaces the device.
func TestQuoteDeviceIsReservedForRoot(t *testing.T) {
	defer func(device string) { nitroDevice = device }(nitroDevice)
	nitroDevice = filepath.Join(t.TempDir(), "nsm")
	prepareAs := func(user string) { must(newDelivery([]string{"sh"}, nil, user))(t) }
	prepareAs("1234") // other platforms have no such device

	if err := errors.Join(os.WriteFile(nitroDevice, nil, 0o666), os.Chmod(nitroDevice, 0o666)); err != nil {
		t.Fatal(err)
	}
	prepareAs("1234")
	if mode := must(os.Stat(nitroDevice))(t).Mode(); mode != 0o600 {
		t.Errorf("the device has the mode %v", mode)
	}
}
