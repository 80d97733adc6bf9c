package node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
)

// rank says who goes first where quotes are scarce: a TDX guest makes one a second.
type rank int

const (
	forBoot      rank = iota // what this boot shows to everybody: nothing else may hold it up
	forRoots                 // whoever hands over or receives roots; who knocks at the peer listener may be one
	forMembers               // members that want a quote for their channel: those of an older build, or with another clock
	forStrangers             // clients of that kind
	ranks
)

// quotes is the queue for the quotes of this enclave. One is made at a time, so
// that a crowd takes one thread. Who gives up leaves the queue, and who would wait
// for longer than it can is told so at once.
type quotes struct {
	tee enclave.TEE

	mu     sync.Mutex
	making bool
	queue  [ranks][]chan struct{} // closed when it is the turn of who waits
	took   time.Duration          // by a quote, of late

	waiting prometheus.Gauge
	refused prometheus.Counter
}

func newQuotes(tee enclave.TEE, r prometheus.Registerer) *quotes {
	q := &quotes{tee: tee,
		waiting: prometheus.NewGauge(prometheus.GaugeOpts{Name: "claviger_node_quotes_waiting", Help: "Connections and members that wait for a quote of this node."}),
		refused: prometheus.NewCounter(prometheus.CounterOpts{Name: "claviger_node_quotes_refused_total", Help: "Connections turned away because too many others waited for a quote."}),
	}
	r.MustRegister(q.waiting, q.refused)
	return q
}

// make returns a quote over reportData when it is the turn of r.
func (q *quotes) make(ctx context.Context, r rank, reportData [64]byte) ([]byte, error) {
	if err := q.enter(ctx, r); err != nil {
		return nil, err
	}
	start := time.Now()
	quote, err := q.tee.Quote(ctx, reportData)
	q.leave(time.Since(start))
	return quote, err
}

// enter waits for the turn.
func (q *quotes) enter(ctx context.Context, r rank) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	q.mu.Lock()
	if !q.making {
		q.making = true
		q.mu.Unlock()
		return nil
	}
	ahead := 1 // the one being made
	for _, others := range q.queue[:r+1] {
		ahead += len(others)
	}
	if end, limited := ctx.Deadline(); limited && time.Until(end) < time.Duration(ahead+1)*q.took {
		q.mu.Unlock()
		q.refused.Inc()
		return fmt.Errorf("%w: %d before this one, and each takes %v", ratls.ErrBusy, ahead, q.took.Round(time.Millisecond))
	}
	turn := make(chan struct{})
	q.queue[r] = append(q.queue[r], turn)
	q.mu.Unlock()
	q.waiting.Inc()
	defer q.waiting.Dec()
	select {
	case <-turn:
		return nil
	case <-ctx.Done():
	}
	q.mu.Lock()
	i := slices.Index(q.queue[r], turn)
	if i >= 0 {
		q.queue[r] = slices.Delete(q.queue[r], i, i+1)
	}
	q.mu.Unlock()
	if i < 0 { // the turn came at this very moment
		q.leave(0)
	}
	return ctx.Err()
}

// leave gives the turn to the next. Took is 0 if no quote was made.
func (q *quotes) leave(took time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.took == 0 {
		q.took = took
	} else if took > 0 {
		q.took = (3*q.took + took) / 4
	}
	for r, others := range q.queue {
		if len(others) > 0 {
			close(others[0])
			q.queue[r] = others[1:]
			return
		}
	}
	q.making = false
}
