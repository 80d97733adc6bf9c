package kdsd

import (
	"cmp"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/kds/node"
)

const (
	defaultReserveMiB = 64
	maxLimit          = 1 << 24  // largest value of any field of Limits
	garbageBytes      = 40 << 20 // how much the heap may grow between two garbage collections
)

// Limits is the limits section of a node's configuration. A missing key takes the default in brackets.
type Limits struct {
	LeavesMiB             int `yaml:"leaves_mib"`              // disk space for the newest leaves of the transparency log [2048]
	ReserveMiB            int `yaml:"reserve_mib"`             // disk space preallocated for the archive [64]
	Connections           int `yaml:"connections"`             // connections to the API [16384]
	ConnectionsPerAddress int `yaml:"connections_per_address"` // a NAT gateway or load balancer counts as one address [2048]
}

// LimitGarbage adjusts the GC percentage to the size of the live heap, now and after every collection. It does nothing
// if GOGC is set. Call it once, from main.
func LimitGarbage() {
	if os.Getenv("GOGC") == "" {
		sizes := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
		metrics.Read(sizes)
		debug.SetGCPercent(garbagePercent(sizes[0].Value.Uint64() + sizes[1].Value.Uint64()))
		// The new object is unreachable at once, so its cleanup runs after the next collection.
		runtime.AddCleanup(new(*byte), func(struct{}) { LimitGarbage() }, struct{}{})
	}
}

// garbagePercent returns the GC percentage that lets the heap grow by garbageBytes, limited to between 33 and 200. A
// large heap consists mostly of idle client connections, and gets the low percentage to save memory. At that
// percentage, a small heap with a few hundred busy connections would be collected too often.
func garbagePercent(liveBytes uint64) int {
	return int(min(max(100*garbageBytes/max(liveBytes, 1), 33), 200))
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
	return node.Limits{
		LeavesBytes:           int64(l.LeavesMiB) << 20,
		ReserveBytes:          int64(cmp.Or(l.ReserveMiB, defaultReserveMiB)) << 20,
		Connections:           l.Connections,
		ConnectionsPerAddress: l.ConnectionsPerAddress,
	}
}
