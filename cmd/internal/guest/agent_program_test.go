//go:build linux

package guest

import (
	"net"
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
