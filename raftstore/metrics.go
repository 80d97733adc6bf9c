package raftstore

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hashicorp/raft"
)

// metrics holds the store's Prometheus collectors. None exposes an address, a key or entry data. Peers are labelled
// with the first twelve digits of their server id.
type metrics struct {
	registerer prometheus.Registerer
	collectors []prometheus.Collector
	registered []prometheus.Collector // the collectors that the registerer accepted

	commits, submits, batches, archived prometheus.Histogram
	forwardsAccepted                    prometheus.Counter
	proposing                           prometheus.Gauge
}

func newMetrics(s *Store, r prometheus.Registerer) *metrics {
	m := &metrics{registerer: r}
	seconds := prometheus.ExponentialBuckets(0.0005, 2, 14)
	m.commits = m.addHistogram("commit_seconds", "Time from proposal to applied result on the leader.", seconds)
	m.submits = m.addHistogram("submit_seconds", "Time from proposal to applied result on a follower.", seconds)
	m.batches = m.addHistogram("append_entries", "Entries per non-empty AppendEntries request.",
		prometheus.ExponentialBuckets(1, 2, 7)) // up to maxAppendEntries
	m.archived = m.addHistogram("archive_write_seconds", "Time to write one change to the archive, including fsync.", seconds)
	m.forwardsAccepted = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "claviger_raft_forwarded_taken_total",
		Help: "Forwarded proposals accepted by this leader.",
	})
	m.proposing = prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "claviger_raft_proposals",
		Help: "Proposals in progress in the local Raft instance.",
	})
	m.collectors = append(m.collectors, m.forwardsAccepted, m.proposing, lagCollector{s})
	m.addRaftMetrics(s)
	m.addTrafficMetrics(s)
	return m
}

func (m *metrics) addHistogram(name, help string, buckets []float64) prometheus.Histogram {
	h := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "claviger_raft_" + name, Help: help, Buckets: buckets})
	m.collectors = append(m.collectors, h)
	return h
}

func (m *metrics) addGauge(name, help string, f func() float64) {
	m.collectors = append(m.collectors, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "claviger_raft_" + name, Help: help}, f))
}

func (m *metrics) addCounter(name, help string, f func() float64) {
	m.collectors = append(m.collectors, prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "claviger_raft_" + name, Help: help}, f))
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// addRaftMetrics adds the metrics of the consensus state.
func (m *metrics) addRaftMetrics(s *Store) {
	m.addGauge("term", "Current term.", func() float64 {
		return float64(s.raft.CurrentTerm())
	})
	m.addGauge("leader", "1 on the leader.", func() float64 {
		return oneIf(s.raft.State() == raft.Leader)
	})
	m.addGauge("failed", "1 if the Raft store has stopped after a fatal error.", func() float64 {
		return oneIf(s.Err() != nil)
	})
	m.addGauge("halted", "1 if the state machine has halted.", func() float64 {
		return oneIf(s.Halted())
	})
	m.addGauge("commit_index", "Highest index known to be committed.", func() float64 {
		return float64(s.raft.CommitIndex())
	})
	m.addGauge("applied_index", "Index of the last entry applied to the state machine.", func() float64 {
		return float64(s.AppliedIndex())
	})
	m.addGauge("snapshot_index", "Last index covered by the newest local snapshot; 0 if there is none.", func() float64 {
		return float64(s.snaps.newestIndex())
	})
	m.addGauge("snapshot_bytes", "Size of the newest local snapshot; 0 if there is none.", func() float64 {
		_, size := s.snaps.newestIndexAndSize()
		return float64(size)
	})
	m.addGauge("members", "Servers in the configuration.", func() float64 {
		list, _ := s.Members()
		return float64(len(list))
	})
	m.addCounter("leader_changes_total", "Leader changes seen by this server.", func() float64 {
		return float64(s.leaders.changeCount())
	})
	m.addCounter("read_rounds_total", "Quorum rounds run for linearizable reads.", func() float64 {
		return float64(s.reads.roundCount())
	})
	m.addCounter("read_questions_total", "Read index requests sent to a leader.", func() float64 {
		return float64(s.followerReads.roundCount())
	})
}

// addTrafficMetrics adds the metrics of network traffic and archive writes.
func (m *metrics) addTrafficMetrics(s *Store) {
	m.addCounter("forwarded_total", "Proposals sent to a leader.", func() float64 {
		_, _, total := s.forwards.queueStats()
		return float64(total)
	})
	m.addGauge("forward_queue", "Proposals waiting to be sent to a leader.", func() float64 {
		queued, _, _ := s.forwards.queueStats()
		return float64(queued)
	})
	m.addGauge("forward_frames", "Batches of forwarded proposals awaiting a reply.", func() float64 {
		_, frames, _ := s.forwards.queueStats()
		return float64(frames)
	})
	m.addCounter("snapshots_sent_total", "Snapshots sent to and installed by other servers.", func() float64 {
		return float64(s.trans.snapshotsOut.Load())
	})
	m.addCounter("snapshots_received_total", "Snapshots installed here from a leader.", func() float64 {
		return float64(s.trans.snapshotsIn.Load())
	})
	m.addCounter("refused_peers_total", "Connections and messages of peers refused.", func() float64 {
		return float64(s.trans.refused.Load())
	})
	m.addCounter("archive_records_total", "Encrypted records written to the archive.", func() float64 {
		records, _ := s.journal.totals()
		return float64(records)
	})
	m.addCounter("archive_bytes_total", "Encrypted bytes written to the archive.", func() float64 {
		_, bytes := s.journal.totals()
		return float64(bytes)
	})
}

// lagCollector reports, on the leader, how many entries each peer has not acknowledged yet.
type lagCollector struct{ s *Store }

var lagDesc = prometheus.NewDesc("claviger_raft_peer_lag",
	"Entries that the peer has not yet acknowledged. Reported by the leader.", []string{"peer"}, nil)

// Describe implements prometheus.Collector.
func (l lagCollector) Describe(out chan<- *prometheus.Desc) { out <- lagDesc }

// Collect sends a gauge for each other server of the configuration.
func (l lagCollector) Collect(out chan<- prometheus.Metric) {
	if !l.s.IsLeader() {
		return
	}
	matchIndex := l.s.Progress()
	last := l.s.raft.LastIndex()
	list, _ := l.s.Members()
	for _, m := range list {
		if m.ID != l.s.cfg.ID {
			lag := last - min(last, matchIndex[m.ID]) // never negative
			out <- prometheus.MustNewConstMetric(lagDesc, prometheus.GaugeValue, float64(lag), m.ID.short())
		}
	}
}

func (m *metrics) observeCommit(d time.Duration) { m.commits.Observe(d.Seconds()) }

// register publishes the metrics. The store must be fully initialised. If another store has registered the same names,
// this store's metrics stay unpublished.
func (m *metrics) register() {
	if m.registerer == nil {
		return
	}
	for _, c := range m.collectors {
		if m.registerer.Register(c) == nil {
			m.registered = append(m.registered, c)
		}
	}
}

func (m *metrics) unregister() {
	// Unregister matches by name. Calling it for a collector that was not accepted would remove another store's collector.
	for _, c := range m.registered {
		m.registerer.Unregister(c)
	}
}
