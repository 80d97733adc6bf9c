package kdsd

import (
	"cmp"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/kds/node"
)

const (
	defaultReserveMiB = 64
	maxLimit          = 1 << 24
)

// Limits is the limits section of a node's configuration. A missing key takes the default in brackets.
type Limits struct {
	LeavesMiB             int `yaml:"leaves_mib"`              // for the newest leaves of the transparency log [2048]
	ReserveMiB            int `yaml:"reserve_mib"`             // preallocated for the archive [64]
	Connections           int `yaml:"connections"`             // to the API [16384]
	ConnectionsPerAddress int `yaml:"connections_per_address"` // a NAT gateway or load balancer is one address [2048]
}

// heapFloor counts as heap, and takes no memory while nobody touches it.
var heapFloor []byte

// LimitGarbage makes Go collect a large heap when it has grown by a third, unless GOGC is set. Such a heap consists of idle channels.
// The floor keeps a small heap at about Go's usual pace. Call it from main.
func LimitGarbage() {
	if os.Getenv("GOGC") == "" && heapFloor == nil {
		heapFloor = make([]byte, 24<<20)
		debug.SetGCPercent(33)
	}
}

func (l Limits) check() error {
	for _, value := range []int{l.LeavesMiB, l.ReserveMiB, l.Connections, l.ConnectionsPerAddress} {
		if value < 0 || value > maxLimit {
			return daemon.At("limits", fmt.Errorf("%w: limits has the value %d; write 1 to %d, or leave the key out", daemon.ErrConfig, value, maxLimit))
		}
	}
	return nil
}

func (l Limits) forNode() node.Limits {
	return node.Limits{LeavesBytes: int64(l.LeavesMiB) << 20, ReserveBytes: int64(cmp.Or(l.ReserveMiB, defaultReserveMiB)) << 20,
		Connections: l.Connections, ConnectionsPerAddress: l.ConnectionsPerAddress}
}
