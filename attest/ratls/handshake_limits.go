package ratls

import (
	"context"
	"net"
	"time"
)

// handshakeLimits bounds the resources that unauthenticated clients can take from a listener.
type handshakeLimits struct {
	handshakes   int           // concurrent handshakes
	perAddress   int           // concurrent handshakes of one remote address
	queueTimeout time.Duration // how long a connection may wait for a handshake slot
}

// newHandshakeLimits fills in the defaults.
func newHandshakeLimits(handshakes, perAddress int, queueTimeout time.Duration) handshakeLimits {
	if handshakes <= 0 {
		handshakes = DefaultMaxHandshakes
	}
	if perAddress <= 0 {
		perAddress = handshakes / 4
	}
	return handshakeLimits{handshakes: handshakes, perAddress: min(max(perAddress, 1), handshakes), queueTimeout: queueTimeout}
}

// maxPending returns how many accepted connections may be in their handshake or queued for it. One address may use half of them.
// Each costs some memory, so the queue is relatively shorter for many handshakes.
func (l handshakeLimits) maxPending() int { return min(8*l.handshakes, max(1024, 4*l.handshakes)) }

// A handshake that receives more than smallHandshake bytes needs one of a few further slots, of which an address gets a quarter. So
// a listener can run many ordinary handshakes, which mostly wait for the network, although each could send MaxEvidence.
// The evidence of SGX and TDX has about 30 kB, and grows with the vendors' collateral.
const (
	smallHandshake     = 64 << 10
	minLargeHandshakes = 8
)

func (l handshakeLimits) newLargeSlots() *slotPool {
	slots := max(minLargeHandshakes, l.handshakes/32)
	return newSlotPool(slots, slots/4)
}

// acquireFunc waits for a slot.
type acquireFunc func(ctx context.Context) (release func(), err error)

// meteredReader lets a server's handshake read smallHandshake bytes, and more only with one of those slots.
type meteredReader struct {
	conn     net.Conn
	ctx      context.Context // of the handshake
	acquire  acquireFunc
	received int
	release  func() // nil without a slot
}

// Read implements io.Reader.
func (r *meteredReader) Read(b []byte) (n int, err error) {
	if r.release == nil && r.received >= smallHandshake {
		r.release, err = r.acquire(r.ctx)
		if err != nil {
			return 0, err
		}
	}
	if r.release == nil {
		b = b[:min(len(b), smallHandshake-r.received)]
	}
	n, err = r.conn.Read(b)
	r.received += n
	return n, err
}

func (r *meteredReader) releaseSlot() {
	if r.release != nil {
		r.release()
	}
}
