//go:build !linux

package vault

import (
	"net"

	"github.com/claviger/claviger/cmd/internal/agent"
)

// peerProcess returns nil. Guests run Linux.
func peerProcess(*net.UnixConn) *agent.Process { return nil }
