package status

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

type metrics struct {
	calls, deployments       *prometheus.CounterVec
	durations                prometheus.Histogram
	evictions, busy, relayed prometheus.Counter
}

func newMetrics() metrics {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	byOutcome := func(name, help string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{"outcome"})
	}
	return metrics{
		calls: byOutcome("claviger_fn_calls_total",
			"Calls that were decrypted, by outcome. The outcome answered includes exceptions thrown by the function."),
		deployments: byOutcome("claviger_fn_deployments_total", "Deployments that were decrypted, by outcome."),
		durations: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "claviger_fn_call_duration_seconds",
			Help:    "Duration of calls, rounded up to powers of two milliseconds.",
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 15),
		}),
		evictions: counter("claviger_fn_projects_closed_total", "Idle projects that were closed to free capacity."),
		busy:      counter("claviger_fn_busy_total", "Requests refused because the limit on concurrent calls, request bodies or memory was reached."),
		relayed:   counter("claviger_fn_relayed_total", "Requests forwarded to the host that serves their project."),
	}
}

// Collectors returns the metrics of calls.
func (m *metrics) Collectors() []prometheus.Collector {
	return []prometheus.Collector{m.calls, m.deployments, m.durations, m.evictions, m.busy, m.relayed}
}

// Gauge returns a gauge that gets its value from the given function each time it is collected.
func Gauge(name, help string, value func() int64) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(value()) })
}

// Register registers metrics with r, and stops at the first error. It does nothing if r is nil.
func Register(r prometheus.Registerer, all ...prometheus.Collector) error {
	if r == nil {
		return nil
	}
	for _, collector := range all {
		if err := r.Register(collector); err != nil {
			return err
		}
	}
	return nil
}

// Evicted counts an idle project that was closed.
func (m *metrics) Evicted() { m.evictions.Inc() }

// Relayed counts a request that was forwarded to another host.
func (m *metrics) Relayed() { m.relayed.Inc() }

// Deployed counts a deployment. The untrusted host can tell from what happens next whether a deployment was accepted, so
// that is no secret. The different ways in which code can fail to load are counted as one outcome.
func (m *metrics) Deployed(outcome wire.Code) {
	switch outcome {
	case "":
		outcome = "deployed"
	case wire.CodeScript, wire.CodeStack, wire.CodeUnsettled, wire.CodeMemory, wire.CodeDeadline, wire.CodeTooLarge, wire.CodeSnapshot:
		outcome = wire.CodeBadBundle
	}
	m.deployments.WithLabelValues(string(outcome)).Inc()
}
