package node

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/readiness"
)

const (
	clockTolerance    = 5 * time.Second // a smaller difference from AWS's time is not corrected
	compareClockEvery = 10 * time.Minute
	// While a correction is in force, the node compares more often, because the correction becomes wrong as soon as somebody sets the
	// host's clock.
	compareCorrectedClockEvery = 30 * time.Second
)

// correctedClock is the host's clock, plus its difference from the time in this node's last AWS attestation document. Without the
// correction, a node that is five minutes behind would refuse all fresh documents. A node on AWS trusts AWS anyway. On other
// platforms the difference is zero.
type correctedClock struct {
	host   func() time.Time
	log    *slog.Logger
	offset atomic.Int64 // nanoseconds
	onAWS  atomic.Bool
}

func newCorrectedClock(host func() time.Time, r prometheus.Registerer, log *slog.Logger) *correctedClock {
	c := &correctedClock{host: host, log: log}
	opts := prometheus.GaugeOpts{
		Name: "claviger_node_clock_correction_seconds",
		Help: "What this node adds to its machine's clock to match its attestation documents; 0 outside AWS.",
	}
	correction := prometheus.NewGaugeFunc(opts, func() float64 { return time.Duration(c.offset.Load()).Seconds() })
	r.MustRegister(readiness.ClockMetric(c.now), correction)
	return c
}

func (c *correctedClock) now() time.Time { return c.host().Add(time.Duration(c.offset.Load())) }

// clockSettingTEE corrects a clock with each quote.
type clockSettingTEE struct {
	enclave.TEE
	clock *correctedClock
}

// Quote implements enclave.TEE.
func (t clockSettingTEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	asked := t.clock.host()
	quote, err := t.TEE.Quote(ctx, reportData)
	if err == nil && nitro.Begins(quote) { // the quote is an AWS attestation document
		t.clock.updateOffset(quote, asked, t.clock.host())
	}
	return quote, err
}

// updateOffset corrects the clock by the time in an attestation document. It chooses the smallest offset that puts the document's
// time between request and response, so that a slow TPM does not count as drift.
func (c *correctedClock) updateOffset(document []byte, asked, answered time.Time) {
	q, err := attest.ParseEvidence(document)
	if err != nil {
		return
	}
	c.onAWS.Store(true)
	issued, _ := q.Timestamp()
	// The offset is positive if the document is dated after the response, negative if before the request, and otherwise zero.
	offset := max(issued.Sub(answered), min(issued.Sub(asked), 0))
	if offset.Abs() < clockTolerance {
		offset = 0
	}
	previous := time.Duration(c.offset.Swap(int64(offset)))
	if offset.Abs() > time.Minute && previous.Abs() <= time.Minute {
		c.log.Warn("THE CLOCK DIFFERS FROM AWS'S: the node uses AWS's time and needs no restart. Check the machine's time servers",
			"ahead", -offset.Round(time.Second))
	}
}

// keepCorrected requests attestation documents at intervals, because an idle node would otherwise request none for a long time. They
// serve only to correct the clock, and are never sent anywhere.
func (c *correctedClock) keepCorrected(ctx context.Context, quotes *quoteQueue) {
	lastCompared := time.Now()
	for c.onAWS.Load() && pause.For(ctx, compareCorrectedClockEvery) == nil {
		if c.offset.Load() != 0 || time.Since(lastCompared) >= compareClockEvery {
			lastCompared = time.Now()
			_, _ = quotes.makeQuote(ctx, forClients, [enclave.ReportDataSize]byte{}) // after a failure, the last offset stays
		}
	}
}
