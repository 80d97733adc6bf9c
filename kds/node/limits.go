package node

import (
	"cmp"

	"github.com/claviger/claviger/internal/httpserver"
)

// Limits bounds the disk space and the connections of a node. A zero field takes the default.
type Limits struct {
	// LeavesBytes is the allowance for leaves of the transparency log, at 32 bytes for each key release. Beyond it, the node
	// drops the oldest leaves. The default is 2 GiB.
	LeavesBytes int64
	// ReserveBytes is preallocated for the archive, up to an eighth of the disk. The default is no reserve. It has no effect
	// with Config.Archive.
	ReserveBytes int64
	// Connections bounds the open connections of each API listener. The default is 16,384.
	Connections int
	// ConnectionsPerAddress bounds those from one IPv4 address or IPv6 /64 network. The default is 2,048.
	ConnectionsPerAddress int
}

const defaultLeavesBytes = 2 << 30

// apiBounds are the default connection limits. They exceed the sum of the budgets for unknown clients (see the type rooms),
// so connections always remain for workloads with a policy.
var apiBounds = httpserver.Bounds{Conns: 4 * enclaveConns, PerSource: 2048}

func (l Limits) anyNegative() bool {
	return l.LeavesBytes < 0 || l.ReserveBytes < 0 || l.Connections < 0 || l.ConnectionsPerAddress < 0
}

func (l Limits) connectionBounds() httpserver.Bounds {
	return httpserver.Bounds{
		Conns:     cmp.Or(l.Connections, apiBounds.Conns),
		PerSource: cmp.Or(l.ConnectionsPerAddress, apiBounds.PerSource),
	}
}
