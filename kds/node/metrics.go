package node

import (
	"crypto/ed25519"
	"math"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/state"
)

type metrics struct {
	admissions       prometheus.Counter
	refused          prometheus.Counter
	cloneAlarms      prometheus.Counter
	unfitAlarms      prometheus.Counter
	supersededWaits  prometheus.Counter
	slowedAdmissions prometheus.Counter
	expulsions       prometheus.Counter
	rejoinSeconds    prometheus.Gauge
}

func newMetrics(r prometheus.Registerer) *metrics {
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Name: "claviger_node_" + name, Help: help})
		r.MustRegister(c)
		return c
	}
	rejoin := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "claviger_node_rejoin_seconds",
		Help: "Seconds from the start of this process until it was ready; 0 until then.",
	})
	r.MustRegister(rejoin)
	return &metrics{
		rejoinSeconds: rejoin,
		slowedAdmissions: counter("admissions_slowed_total",
			"Admissions delayed because the slot's node was replaced too often."),
		expulsions: counter("expulsions_total",
			"Servers that this leader removed from the Raft configuration: removed by the operators, no longer accepted by the node policy, or superseded non-voters."),
		admissions: counter("admissions_total",
			"Nodes admitted by this leader."),
		refused: counter("refused_connections_total",
			"Connections to the attested listeners refused."),
		unfitAlarms: counter("unfit_member_alarms_total",
			"Members found to be revoked, or to fail the node policy, when their evidence was verified again."),
		supersededWaits: counter("superseded_waits_total",
			"Times a superseded boot heard no leader and no peer could say whether it was removed."),
		cloneAlarms: counter("clone_alarms_total",
			"Admissions to a slot whose older boot was still alive, and evidence of a member that came from another machine than at its admission."),
	}
}

// newCollateralMetric exports the time until this node's own collateral expires, and whether the vendor renews it daily.
func newCollateralMetric(r prometheus.Registerer, kind enclave.Kind, left func() time.Duration) {
	daily := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "claviger_node_collateral_daily",
		Help: "1 if the vendor renews this node's collateral daily, as Intel does. 0 on AMD, whose revocation list is valid for weeks, and on AWS.",
	})
	if kind != enclave.SNP && kind != enclave.AzureSNP && kind != enclave.NitroTPM {
		daily.Set(1)
	}
	r.MustRegister(daily)

	opts := prometheus.GaugeOpts{
		Name: "claviger_node_collateral_left_seconds",
		Help: "Seconds until the collateral for this node's own evidence expires, after which it releases no keys. 0 before it has any, and on AWS.",
	}
	r.MustRegister(prometheus.NewGaugeFunc(opts, func() float64 { return left().Seconds() }))
}

// newStateMetrics exports values of this node's copy of the replicated state.
func newStateMetrics(r prometheus.Registerer, view func() state.View) {
	gauge := func(name, help string, value func(state.View) float64) {
		opts := prometheus.GaugeOpts{Name: "claviger_node_" + name, Help: help}
		r.MustRegister(prometheus.NewGaugeFunc(opts, func() float64 { return value(view()) }))
	}
	gauge("feature_level", "Feature level of the replicated state.",
		func(v state.View) float64 { return float64(v.Level) })
	gauge("policy_version", "Version of the node policy in the replicated state.",
		func(v state.View) float64 { return float64(v.NodePolicy) })
	gauge("pending_tickets", "Unused join tickets issued by the operators.",
		func(v state.View) float64 { return float64(len(v.Tickets)) })
	gauge("moves", "Nodes rescheduled to other machines with a join key since the cluster was bootstrapped.",
		func(v state.View) float64 { return float64(v.Moves.Count) })
	gauge("epoch_ended", "1 once the operators have ended the epoch.", func(v state.View) float64 {
		if v.Ended {
			return 1
		}
		return 0
	})
}

// movesLeftMetric exports how many more times this node's join key may be used. That key lets a node move to another
// machine without the operators. Only a voter with a join key has the metric.
type movesLeftMetric struct {
	cfg     *Config
	replica *replica
}

var movesLeftDesc = prometheus.NewDesc("claviger_node_moves_left",
	"How many more times this node's join key can reschedule a node; 0 if the key is not in force or cannot be read, and +Inf with a list of machines.", nil, nil)

// Describe implements prometheus.Collector.
func (*movesLeftMetric) Describe(out chan<- *prometheus.Desc) { out <- movesLeftDesc }

// Collect implements prometheus.Collector.
func (m *movesLeftMetric) Collect(out chan<- prometheus.Metric) {
	if m.cfg.JoinKey == nil || !m.replica.isVoter() {
		return
	}
	view := m.replica.view()
	moves := view.Moves
	left := 0.0
	key, err := m.cfg.joinKey()
	if err == nil && key.Public().(ed25519.PublicKey).Equal(ed25519.PublicKey(moves.Key[:])) {
		left = float64(moves.Left)
	}
	if left > 0 && len(view.Machines.Nodes) > 0 && !view.AWS { // moves to listed machines do not count
		left = math.Inf(1)
	}
	out <- prometheus.MustNewConstMetric(movesLeftDesc, prometheus.GaugeValue, left)
}

// registerValue exports a counter if the name ends in _total, and otherwise a gauge.
func registerValue[N int | int64 | uint64](r prometheus.Registerer, name, help string, value func() N) {
	opts := prometheus.Opts{Name: "claviger_node_" + name, Help: help}
	read := func() float64 { return float64(value()) }
	if strings.HasSuffix(name, "_total") {
		r.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts(opts), read))
	} else {
		r.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts), read))
	}
}

func newConnectionMetrics(r prometheus.Registerer, b httpserver.Bounds, use func() httpserver.Use) {
	registerValue(r, "connections", "Open connections to the API.", func() int { return use().Open })
	registerValue(r, "connections_limit", "How many connections the API accepts.", func() int { return b.Conns })
	registerValue(r, "address_connections", "Open connections of the address that has the most.", func() int { return use().BusiestSource })
	registerValue(r, "address_connections_limit", "How many connections the API accepts from one address.", func() int { return b.PerSource })
	registerValue(r, "connections_over_limit_total", "Connections that were closed because of either limit.", func() int { return use().Refused })
}
