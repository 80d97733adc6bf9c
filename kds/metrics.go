package kds

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics counts requests. Labels come from fixed lists, never from input.
type metrics struct {
	requests *prometheus.CounterVec
	steps    prometheus.Histogram
	firmware *firmwareMetrics
	audit    *auditMetrics
	repair   *repairMetrics

	stepsOverQuota prometheus.Counter
}

func newMetrics(r prometheus.Registerer) (*metrics, error) {
	requests, err := registerOrReuse(r, prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "claviger",
		Subsystem: "kds",
		Name:      "requests_total",
		Help:      "Finished requests by operation (such as release, read_secret, certificate, attest, registers) and code; code ok is a success, release with ok a released key.",
	}, []string{"operation", "code"}))
	if err != nil {
		return nil, err
	}
	steps, err := registerOrReuse(r, prometheus.NewHistogram(prometheus.HistogramOpts{
		Namespace: "claviger",
		Subsystem: "kds",
		Name:      "register_steps",
		Help:      "Rollback register operations that this node batched into one Raft log entry.",
		Buckets:   []float64{1, 4, 16, 64, 256},
	}))
	if err != nil {
		return nil, err
	}
	stepsOverQuota, err := registerOrReuse(r, prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: "claviger",
		Subsystem: "kds",
		Name:      "steps_over_quota_total",
		Help:      "New registers and changes of holds that this node refused, because their machine had used up its quota.",
	}))
	if err != nil {
		return nil, err
	}
	firmware, err := registerOrReuse(r, &firmwareMetrics{})
	if err != nil {
		return nil, err
	}
	audit, err := registerOrReuse(r, &auditMetrics{})
	if err != nil {
		return nil, err
	}
	repair, err := registerOrReuse(r, &repairMetrics{})
	if err != nil {
		return nil, err
	}
	return &metrics{requests: requests, steps: steps, firmware: firmware, audit: audit, repair: repair, stepsOverQuota: stepsOverQuota}, nil
}

// registerOrReuse registers a collector, or returns the collector that is already registered. That case occurs because a node makes
// a second service when it rejoins in the same process.
func registerOrReuse[C prometheus.Collector](r prometheus.Registerer, c C) (C, error) {
	if r == nil {
		return c, nil
	}
	err := r.Register(c)
	if already, ok := errors.AsType[prometheus.AlreadyRegisteredError](err); ok {
		if existing, ok := already.ExistingCollector.(C); ok {
			return existing, nil
		}
	}
	return c, err
}

func (m *metrics) countRequest(operation, code string) {
	m.requests.WithLabelValues(operation, code).Inc()
}
