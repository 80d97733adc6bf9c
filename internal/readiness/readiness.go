// Package readiness reports whether a process is ready, and if not, which component it is waiting for. It serves this on the operator's
// plain HTTP listener.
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

// allParts lists every component that the metric claviger_missing has a label for.
var allParts = []string{
	PartCluster, PartQuorum, PartDatabase, PartEvidence, PartCollateral, PartDisk, PartBuild, PartAdmission, PartOperators,
	PartRepair, partOther,
}

// partOther stands for a readiness error that names no component. Only its text explains it.
const partOther = "other"

// The components that can keep a process from being ready. They are the values of [Lack.Part].
const (
	PartCluster    = "cluster"    // no member of the cluster responds
	PartQuorum     = "quorum"     // some members respond, but fewer than a quorum
	PartDatabase   = "database"   // the database that holds the stores is unavailable
	PartEvidence   = "evidence"   // the quote service is unavailable, or the cluster refuses this process's evidence
	PartCollateral = "collateral" // the collateral for that evidence is unavailable
	PartDisk       = "disk"
	PartBuild      = "build"     // a newer build is required
	PartAdmission  = "admission" // the cluster responds, but has not admitted this process
	PartOperators  = "operators" // the operators must make a decision first
	PartRepair     = "repair"    // a recovery has lost entries, and the approvers have not reopened the policy
)

// Lack is a readiness failure that names the missing component.
type Lack struct {
	Part string // one of the constants above
	Err  error
}

const notReady = "not ready: "

// Error returns "not ready: ", the component, and the text of Err.
func (l *Lack) Error() string {
	return notReady + l.Part + ": " + strings.TrimPrefix(l.Err.Error(), notReady)
}

// Unwrap returns Err.
func (l *Lack) Unwrap() error { return l.Err }

// PartOf returns the component that a [Lack] in err names, or "" if there is none.
func PartOf(err error) string {
	if l, ok := errors.AsType[*Lack](err); ok {
		return l.Part
	}
	return ""
}

// probe evaluates readiness for /readyz and for the metrics. It logs each change that it observes.
type probe struct {
	ready func(context.Context) error
	log   *slog.Logger

	mu       sync.Mutex
	lastPart string // the component that was missing at the last check; guarded by mu
}

// readyTimeout bounds one readiness probe.
const readyTimeout = 2 * time.Second

// checkReady returns the readiness error as one line of text, and the missing component. Both are empty if the process is ready.
func (p *probe) checkReady(ctx context.Context) (text, part string) {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := p.ready(ctx); err != nil {
		text = strings.Join(strings.Fields(err.Error()), " ")
		part = cmp.Or(PartOf(err), partOther)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case part == p.lastPart:
		// Nothing has changed.
	case part == "":
		p.log.Info("ready again")
	default:
		p.log.Warn("not ready", "missing", part, "reason", text)
	}
	p.lastPart = part
	return text, part
}

var (
	readyDesc = prometheus.NewDesc("claviger_ready",
		"1 if /readyz reports this process as ready, otherwise 0.", nil, nil)
	missingDesc = prometheus.NewDesc("claviger_missing",
		"1 for the component that keeps this process from being ready, 0 for the others.", []string{"part"}, nil)
	buildDesc = prometheus.NewDesc("claviger_build_info",
		"Always 1. The labels give the software release and source revision of this binary.", []string{"release", "revision"}, nil)
)

// Describe implements prometheus.Collector.
func (p *probe) Describe(out chan<- *prometheus.Desc) {
	out <- readyDesc
	out <- missingDesc
	out <- buildDesc
}

// Collect implements prometheus.Collector.
func (p *probe) Collect(out chan<- prometheus.Metric) {
	_, missing := p.checkReady(context.Background())
	gauge := func(d *prometheus.Desc, yes bool, labels ...string) {
		v := 0.0
		if yes {
			v = 1
		}
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	gauge(readyDesc, missing == "")
	for _, part := range allParts {
		gauge(missingDesc, part == missing, part)
	}
	gauge(buildDesc, true, buildinfo.Release, buildinfo.Read().Revision)
}
