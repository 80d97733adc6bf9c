package httpapi

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/internal/readiness"
)

// Admin returns the handler of the operator's plain HTTP listener. It has three routes:
//
//   - GET /healthz answers 200 as long as the process serves at all.
//   - GET /readyz calls the readiness check in the first argument. It answers 200 if the check returns nil, and otherwise 503
//     with the error's text on one line. The check can name the missing dependency by returning a [Lack].
//   - GET /metrics exports the gatherer's metrics, and the readiness.
//
// The host reads all of this, so the check's errors and the metrics must hold nothing secret. To prevent DNS rebinding,
// browsers get the metrics only if the URL has an IP address or a private host name.
func Admin(ready func(context.Context) error, gatherer prometheus.Gatherer, log *slog.Logger) http.Handler {
	return readiness.Admin(ready, gatherer, log)
}

// Values of the field Part of a [Lack]. Each names something that a process needs to be ready.
const (
	PartCluster    = readiness.PartCluster    // no member answers
	PartQuorum     = readiness.PartQuorum     // members answer, but too few to decide
	PartDatabase   = readiness.PartDatabase   // the database of the stores
	PartEvidence   = readiness.PartEvidence   // the quote service is unreachable, or the cluster refuses this process's evidence
	PartCollateral = readiness.PartCollateral // the collateral for this process's evidence
	PartDisk       = readiness.PartDisk
	PartBuild      = readiness.PartBuild     // a newer build is needed
	PartAdmission  = readiness.PartAdmission // the cluster answers, but has not admitted this process
	PartOperators  = readiness.PartOperators // the operators must decide something first
)

// Lack is a readiness failure that names the missing dependency. Its field Part is one of the constants above, and Err is
// the cause.
type Lack = readiness.Lack
