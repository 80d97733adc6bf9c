package httpapi

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/kds/api"
)

// metrics of the API. Labels take few values and none from requests: route is from our table, code from kds/api.
type metrics struct {
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
}

func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "claviger_api_requests_total", Help: "Requests answered, by route and code.",
		}, []string{"route", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "claviger_api_request_seconds", Help: "Time from the request's header to its answer, in seconds, by route.",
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

// routeMetrics are those of one route. They appear with its first request.
type routeMetrics struct {
	all   *metrics
	route string
	first sync.Once
	ok    atomic.Pointer[prometheus.Counter] // of requests that were served
	took  prometheus.Observer
}

func (m *metrics) of(route string) *routeMetrics { return &routeMetrics{all: m, route: route} }

func (m *routeMetrics) observe(code string, d time.Duration) {
	m.first.Do(func() { m.took = m.all.seconds.WithLabelValues(m.route) })
	m.took.Observe(d.Seconds())
	if code != codeOK {
		m.all.requests.WithLabelValues(m.route, code).Inc()
		return
	}
	ok := m.ok.Load()
	if ok == nil {
		counter := m.all.requests.WithLabelValues(m.route, code)
		ok = &counter
		m.ok.Store(ok)
	}
	(*ok).Inc()
}

// label bounds the label: a service that invents codes must not grow the metric without end.
func label(c api.Code) string {
	if c.Known() {
		return string(c)
	}
	return "other"
}
