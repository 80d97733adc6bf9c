package vault

import (
	"net"
	"syscall"

	"github.com/claviger/claviger/cmd/internal/agent"
)

// peerProcess returns the process that has opened a connection, or nil if the kernel does not name it.
func peerProcess(conn *net.UnixConn) (process *agent.Process) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) { // fails only for a closed connection
		if peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED); err == nil {
			process = &agent.Process{UID: peer.Uid, PID: peer.Pid}
		}
	})
	return process
}
