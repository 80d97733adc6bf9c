package httpapi

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/kds/api"
)

// metrics counts requests. Label values never come from a request, so their number is small. The route comes from the table of
// routes, and the code from kds/api.
type metrics struct {
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
}

func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "claviger_api_requests_total",
			Help: "Requests answered, by route and code.",
		}, []string{"route", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "claviger_api_request_seconds",
			Help:    "Time from the request's header to its answer, in seconds, by route.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}, []string{"route"}),
	}
	if reg == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{m.requests, m.seconds} {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// routeMetrics are the metrics of one route. They are created at the route's first request.
type routeMetrics struct {
	all       *metrics
	route     string
	initOnce  sync.Once
	okCounter atomic.Pointer[prometheus.Counter] // cached, because most requests succeed; nil until the first success
	duration  prometheus.Observer
}

func (m *metrics) forRoute(route string) *routeMetrics { return &routeMetrics{all: m, route: route} }

func (m *routeMetrics) observe(code string, d time.Duration) {
	m.initOnce.Do(func() { m.duration = m.all.seconds.WithLabelValues(m.route) })
	m.duration.Observe(d.Seconds())
	if code != codeOK {
		m.all.requests.WithLabelValues(m.route, code).Inc()
		return
	}
	cached := m.okCounter.Load()
	if cached == nil {
		counter := m.all.requests.WithLabelValues(m.route, code)
		cached = &counter
		m.okCounter.Store(cached)
	}
	(*cached).Inc()
}

// codeLabel maps unknown codes to one value, so that a service with new codes cannot grow the metric without end.
func codeLabel(c api.Code) string {
	if c.Known() {
		return string(c)
	}
	return "other"
}
