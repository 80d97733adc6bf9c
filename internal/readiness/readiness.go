// Package readiness says whether a process is ready and what it lacks, on the operator's plain listener.
package readiness

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/internal/buildinfo"
)

// parts are all that a [Lack] may name.
var parts = []string{PartCluster, PartQuorum, PartDatabase, PartEvidence, PartCollateral, PartDisk, PartBuild, PartAdmission, PartOperators, partOther}

const partOther = "other" // see the text

// The parts without which a process is not ready, as a [Lack] names them.
const (
	PartCluster    = "cluster"    // no member of it answers
	PartQuorum     = "quorum"     // members answer, and too few to decide
	PartDatabase   = "database"   // that keeps the stores
	PartEvidence   = "evidence"   // of this process: the quote service is away, or the cluster refuses what it says
	PartCollateral = "collateral" // for that evidence
	PartDisk       = "disk"
	PartBuild      = "build"     // a newer one
	PartAdmission  = "admission" // to the cluster, which answers
	PartOperators  = "operators" // who must decide something first
)

// Lack is a readiness error that knows what is missing.
type Lack struct {
	Part string // one of the constants above
	Err  error
}

const notReady = "not ready: "

// Error is one sentence that begins with the part.
func (l *Lack) Error() string {
	return notReady + l.Part + ": " + strings.TrimPrefix(l.Err.Error(), notReady)
}

// Unwrap returns Err.
func (l *Lack) Unwrap() error { return l.Err }

// PartOf returns the part that a [Lack] in err names, or "".
func PartOf(err error) string {
	if l, ok := errors.AsType[*Lack](err); ok {
		return l.Part
	}
	return ""
}

// probe shows whether a process is ready: to probes, as metrics, and in the log when a probe finds a change.
type probe struct {
	ready func(context.Context) error
	log   *slog.Logger

	mu   sync.Mutex
	last string // what was missing; guarded by mu
}

// readyTimeout bounds one readiness probe.
const readyTimeout = 2 * time.Second

// missing returns what is missing on one line, and its part. Both are empty while the process is ready.
func (r *probe) missing(ctx context.Context) (text, part string) {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := r.ready(ctx); err != nil {
		text, part = strings.Join(strings.Fields(err.Error()), " "), cmp.Or(PartOf(err), partOther)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case part == r.last:
	case part == "":
		r.log.Info("ready again")
	default:
		r.log.Warn("not ready", "missing", part, "reason", text)
	}
	r.last = part
	return text, part
}

var (
	readyDesc   = prometheus.NewDesc("claviger_ready", "1 if /readyz reports this process as ready, otherwise 0.", nil, nil)
	missingDesc = prometheus.NewDesc("claviger_missing", "1 for the component that keeps this process from being ready, 0 for the others.", []string{"part"}, nil)
	buildDesc   = prometheus.NewDesc("claviger_build_info", "Always 1. The labels give the software release and source revision of this binary.", []string{"release", "revision"}, nil)
)

// Describe implements prometheus.Collector.
func (r *probe) Describe(out chan<- *prometheus.Desc) {
	out <- readyDesc
	out <- missingDesc
	out <- buildDesc
}

// Collect implements prometheus.Collector.
func (r *probe) Collect(out chan<- prometheus.Metric) {
	_, missing := r.missing(context.Background())
	gauge := func(d *prometheus.Desc, yes bool, labels ...string) {
		v := 0.0
		if yes {
			v = 1
		}
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	gauge(readyDesc, missing == "")
	for _, part := range parts {
		gauge(missingDesc, part == missing, part)
	}
	gauge(buildDesc, true, buildinfo.Release, buildinfo.Read().Revision)
}
