package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest"
)

// cacheMetrics exports the counters of a verifier's caches, because package attest has no metrics of its own. The label
// cache is collateral, lists, chains, qe or quotes.
type cacheMetrics struct {
	stats                    func() attest.Stats
	lookups, evicted, stored *prometheus.Desc
}

func newCacheMetrics(r prometheus.Registerer, stats func() attest.Stats) {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("claviger_verifier_cache_"+name, help, append([]string{"cache"}, labels...), nil)
	}
	r.MustRegister(&cacheMetrics{
		stats:   stats,
		lookups: desc("lookups_total", "Lookups of verified content, by result: hit or miss.", "result"),
		evicted: desc("evictions_total", "Entries evicted from the cache."),
		stored:  desc("entries", "Entries currently in the cache."),
	})
}

// Describe implements prometheus.Collector.
func (m *cacheMetrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- m.lookups
	ch <- m.evicted
	ch <- m.stored
}

// Collect implements prometheus.Collector.
func (m *cacheMetrics) Collect(ch chan<- prometheus.Metric) {
	s := m.stats()
	caches := map[string]attest.CacheStats{
		"collateral": s.Collateral,
		"lists":      s.Lists,
		"chains":     s.Chains,
		"qe":         s.QE,
		"quotes":     s.Quotes,
	}
	for name, c := range caches {
		ch <- prometheus.MustNewConstMetric(m.lookups, prometheus.CounterValue, float64(c.Hits), name, "hit")
		ch <- prometheus.MustNewConstMetric(m.lookups, prometheus.CounterValue, float64(c.Misses), name, "miss")
		ch <- prometheus.MustNewConstMetric(m.evicted, prometheus.CounterValue, float64(c.Evictions), name)
		ch <- prometheus.MustNewConstMetric(m.stored, prometheus.GaugeValue, float64(c.Entries), name)
	}
}
