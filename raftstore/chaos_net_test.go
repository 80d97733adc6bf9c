package raftstore

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"
)

// The network of the chaos test carries whole requests and replies, in order on each channel, like an authenticated channel.
// The host can delay or drop them, or end the channel. The network also does what a host cannot: it repeats raft's requests
// later, on a new channel. This simulates the store resending a request whose first copy the host delivers late. The store
// never resends forwarded proposals, so the network does not repeat those.

// networkFault applies to matching messages until it is removed.
type networkFault struct {
	match func(from, to *boot, request bool) bool
	only  frameType // affects this kind of message and all later ones on its channel; 0: all messages and dials
	block deliveryMode
	lose  float64       // chance that a message, and all that comes after it on its channel, never arrives
	reset float64       // chance that the channel ends instead
	again float64       // chance that a request is delivered a second time
	later time.Duration // the longest delay of that second delivery
	slow  float64       // chance of a delay
	delay time.Duration
}

type deliveryMode int

const (
	passes deliveryMode = iota
	loses               // what is sent never arrives
	holds               // what is sent arrives when the fault is over, also on channels that their dialler has given up
)

// maxBusy is how many messages may be sent at one instant. Servers that ask each
// other again and again without a pause would keep the clock from moving.
const maxBusy = 20000

type chaosNet struct {
	stats *counters

	mu           sync.Mutex
	random       *rand.Rand
	boots        map[ServerID]*boot
	activeFaults []*networkFault
	conns        map[*chaosConn]bool     // the diallers' ends
	instant      time.Time               // of the last message
	busy         int                     // messages at that instant
	spins        func()                  // called once when busy exceeds maxBusy
	holding      map[*stream][]frameType // what is held, and what kinds of messages
}

func newChaosNet(seed uint64, stats *counters) *chaosNet {
	return &chaosNet{stats: stats, random: rand.New(rand.NewPCG(seed, 11)), boots: map[ServerID]*boot{},
		conns: map[*chaosConn]bool{}, holding: map[*stream][]frameType{}}
}

// addNetworkFault puts a fault in force until the result is called.
func (n *chaosNet) addNetworkFault(h *networkFault) (end func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.activeFaults = append(n.activeFaults, h)
	return func() { n.removeHazard(h) }
}

func (n *chaosNet) removeHazard(h *networkFault) {
	n.mu.Lock()
	for i, have := range n.activeFaults {
		if have == h {
			n.activeFaults = append(n.activeFaults[:i:i], n.activeFaults[i+1:]...)
			break
		}
	}
	var free []*stream
	for s, kinds := range n.holding {
		if !slices.ContainsFunc(kinds, func(k frameType) bool { return n.deliveryModeFor(s.from, s.to, s.request, k) == holds }) {
			free = append(free, s)
			delete(n.holding, s)
		}
	}
	n.mu.Unlock()
	for _, s := range free {
		s.releaseHeld()
	}
}

// appliesTo reports whether the fault affects a message. Kind 0 stands for a dial.
func (h *networkFault) appliesTo(from, to *boot, request bool, kind frameType) bool {
	return (h.only == 0 || h.only == kind) && h.match(from, to, request)
}

// deliveryModeFor returns the most restrictive mode among the matching faults. The caller holds mu.
func (n *chaosNet) deliveryModeFor(from, to *boot, request bool, kind frameType) deliveryMode {
	worst := passes
	for _, h := range n.activeFaults {
		if h.block > worst && h.appliesTo(from, to, request, kind) {
			worst = h.block
		}
	}
	return worst
}

// isReachable says whether a call of a to b, outside raft, would be answered now.
func (n *chaosNet) isReachable(a, b *boot) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !a.dead.Load() && !b.dead.Load() &&
		n.deliveryModeFor(a, b, true, 0) == passes && n.deliveryModeFor(b, a, false, 0) == passes
}

// messageFate is what becomes of one message.
type messageFate struct {
	block deliveryMode
	reset bool
	again time.Duration // after which it is delivered once more; 0: it is not
	delay time.Duration
}

func (n *chaosNet) decideFate(s *stream, kind frameType) (f messageFate) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stats.messages.Add(1)
	if now := time.Now(); !now.Equal(n.instant) {
		n.instant, n.busy = now, 0
	}
	if n.busy++; n.busy > maxBusy {
		f.delay = time.Millisecond
		if n.spins != nil {
			go n.spins()
			n.spins = nil
		}
	}
	for _, h := range n.activeFaults {
		if !h.appliesTo(s.from, s.to, s.request, kind) {
			continue
		}
		f.block = max(f.block, h.block)
		if h.lose > 0 && n.random.Float64() < h.lose {
			f.block = max(f.block, loses)
			n.stats.countEvent("message lost")
		}
		if h.reset > 0 && n.random.Float64() < h.reset {
			f.reset = true
			n.stats.countEvent("channel reset")
		}
		if s.request && h.again > 0 && n.random.Float64() < h.again {
			f.again = 1 + time.Duration(n.random.Int64N(int64(h.later)))
		}
		if h.slow > 0 && n.random.Float64() < h.slow {
			f.delay += time.Duration(n.random.Int64N(int64(h.delay)))
			n.stats.countEvent("message delayed")
		}
	}
	if f.block == holds {
		if !slices.Contains(n.holding[s], kind) {
			n.holding[s] = append(n.holding[s], kind)
		}
		n.stats.countEvent("message held")
	}
	return f
}

type chaosDialer struct {
	net  *chaosNet
	self *boot
}

var errRefusedDial = errors.New("connection refused")

// Dial simulates an authenticated channel: it passes the dialler's identity to Serve.
func (d chaosDialer) Dial(ctx context.Context, id ServerID, addr string) (net.Conn, error) {
	n := d.net
	n.mu.Lock()
	b := n.boots[id]
	if b == nil || b.addr != addr || b.dead.Load() || d.self.dead.Load() {
		n.mu.Unlock()
		return nil, errRefusedDial
	}
	if n.deliveryModeFor(d.self, b, true, 0) != passes || n.deliveryModeFor(b, d.self, false, 0) != passes {
		n.mu.Unlock()
		<-ctx.Done()
		return nil, ctx.Err()
	}
	there, back := newStream(n, d.self, b, true), newStream(n, b, d.self, false)
	near, far := &chaosConn{in: back, out: there}, &chaosConn{in: there, out: back}
	n.conns[near] = true
	n.mu.Unlock()
	go b.Serve(far, d.self.id)
	return near, nil
}

// severChannels ends the channels that f selects. With quiet, they go silent instead of being reset.
func (n *chaosNet) severChannels(quiet bool, f func(a, b *boot) bool) {
	n.mu.Lock()
	var hit []*chaosConn
	for c := range n.conns {
		if f(c.out.from, c.out.to) {
			hit = append(hit, c)
			delete(n.conns, c)
		}
	}
	n.mu.Unlock()
	for _, c := range hit {
		for _, s := range []*stream{c.in, c.out} {
			if quiet {
				s.cutOff()
			} else {
				s.reset()
			}
		}
	}
}

// replayRequest delivers a request once more, on a channel of its own.
func (n *chaosNet) replayRequest(from, to *boot, message []byte, after time.Duration) {
	time.AfterFunc(after, func() {
		if to.dead.Load() {
			return
		}
		to.Serve(&replayConn{left: message, closed: make(chan struct{})}, from.id)
	})
}
