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

// quotePriority orders the requests for quotes, which can be scarce. A TDX guest makes one a second.
type quotePriority int

const (
	forBoot         quotePriority = iota // the reusable quote that this node shows to all peers; highest priority
	forRoots                             // channels that may carry root secrets, which includes every connection to the peer listener
	forMembers                           // members that need a quote for their channel, because of an older build or a different clock
	forClients                           // clients that need such a quote, for the same reasons
	quotePriorities                      // the number of priorities
)

// quoteQueue makes this enclave's quotes one at a time, so many requests take only one thread. A cancelled request leaves
// the queue. A request that would miss its deadline is refused at once.
type quoteQueue struct {
	tee enclave.TEE

	mu             sync.Mutex
	making         bool
	queue          [quotePriorities][]chan struct{} // a channel is closed when its request may make a quote
	recentDuration time.Duration                    // moving average of the time for one quote

	waiting prometheus.Gauge
	refused prometheus.Counter
}

func newQuoteQueue(tee enclave.TEE, r prometheus.Registerer) *quoteQueue {
	q := &quoteQueue{
		tee: tee,
		waiting: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "claviger_node_quotes_waiting",
			Help: "Connections and members that wait for a quote of this node.",
		}),
		refused: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "claviger_node_quotes_refused_total",
			Help: "Connections rejected because too many others waited for a quote.",
		}),
	}
	r.MustRegister(q.waiting, q.refused)
	return q
}

func (q *quoteQueue) makeQuote(ctx context.Context, priority quotePriority, reportData [64]byte) ([]byte, error) {
	if err := q.awaitTurn(ctx, priority); err != nil {
		return nil, err
	}
	start := time.Now()
	quote, err := q.tee.Quote(ctx, reportData)
	q.passTurn(time.Since(start))
	return quote, err
}

// awaitTurn waits until the request may make its quote. Unless it returns an error, the caller must then call passTurn.
func (q *quoteQueue) awaitTurn(ctx context.Context, priority quotePriority) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	q.mu.Lock()
	if !q.making {
		q.making = true
		q.mu.Unlock()
		return nil
	}
	ahead := 1                                      // the quote that is being made
	for _, requests := range q.queue[:priority+1] { // the same and all higher priorities
		ahead += len(requests)
	}
	expectedWait := time.Duration(ahead+1) * q.recentDuration // includes the time for this request's own quote
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < expectedWait {
		q.mu.Unlock()
		q.refused.Inc()
		return fmt.Errorf("%w: %d before this one, and each takes %v", ratls.ErrBusy, ahead, q.recentDuration.Round(time.Millisecond))
	}
	turn := make(chan struct{})
	q.queue[priority] = append(q.queue[priority], turn)
	q.mu.Unlock()

	q.waiting.Inc()
	defer q.waiting.Dec()
	select {
	case <-turn:
		return nil
	case <-ctx.Done():
	}
	q.mu.Lock()
	i := slices.Index(q.queue[priority], turn)
	if i >= 0 {
		q.queue[priority] = slices.Delete(q.queue[priority], i, i+1)
	}
	q.mu.Unlock()
	if i < 0 { // the turn arrived together with the cancellation
		q.passTurn(0)
	}
	return ctx.Err()
}

// passTurn wakes the next request. took is how long the quote took, or 0 if no quote was made.
func (q *quoteQueue) passTurn(took time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.recentDuration == 0 {
		q.recentDuration = took
	} else if took > 0 {
		q.recentDuration = (3*q.recentDuration + took) / 4 // the newest duration has a weight of one quarter
	}
	for priority, requests := range q.queue {
		if len(requests) > 0 {
			close(requests[0])
			q.queue[priority] = requests[1:]
			return
		}
	}
	q.making = false
}
