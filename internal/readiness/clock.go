package readiness

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// ClockMetric exports a daemon's clock, so that an alert can compare it with the time of the scrape.
func ClockMetric(now func() time.Time) prometheus.Collector {
	opts := prometheus.GaugeOpts{
		Name: "claviger_clock_timestamp_seconds",
		Help: "Current time of this process's clock, in Unix seconds.",
	}
	return prometheus.NewGaugeFunc(opts, func() float64 { return float64(now().UnixMilli()) / 1000 })
}
