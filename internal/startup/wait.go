package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/lifecycle/admission"
	"github.com/claviger/claviger/internal/lifecycle/holder"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// The intervals of a wait.
const (
	RequestTimeout  = 5 * time.Second // after this time, the program logs that it is waiting
	WaitLogInterval = time.Minute
)

// parseWaitLimit returns how long the program may wait for its cluster or database. 0 means without a limit.
func (p *Program) parseWaitLimit() (time.Duration, error) {
	text := p.Getenv("CLAVIGER_WAIT")
	if text == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%w: CLAVIGER_WAIT is %.40q; use a duration such as 5m, or leave it empty to wait indefinitely", p.ErrConfig, text)
	}
	return d, nil
}

// Await calls tryOnce, and repeats it after each timeout, because the other machine may still be booting. Any other error is
// returned at once. If CLAVIGER_WAIT passes without an answer, timedOut is true. The log describes the other machine by peerName and
// peerAddress.
func (p *Program) Await(ctx context.Context, peerName, peerAddress string, tryOnce func(context.Context) error) (timedOut bool, err error) {
	limit, err := p.parseWaitLimit()
	if err != nil {
		return false, err
	}
	began := time.Now()
	var lastLog time.Time
	var lastErr error // of the last attempt that had its full time
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, RequestTimeout)
		err := tryOnce(attemptCtx)
		attemptTimedOut := attemptCtx.Err() != nil
		cancel()
		switch {
		case err == nil:
			return false, nil
		case ctx.Err() != nil:
			return false, fmt.Errorf("%w; the last attempt: %v", ctx.Err(), cmp.Or(lastErr, err))
		case !attemptTimedOut:
			return false, err
		case limit > 0 && time.Since(began) >= limit:
			return true, fmt.Errorf("no response within %v: %w", limit, err)
		}
		lastErr = err
		if lastLog.IsZero() || time.Since(lastLog) >= WaitLogInterval {
			lastLog = time.Now()
			p.Log.Warn("waiting for "+peerName, "at", peerAddress, "reason", err)
		}
	}
}

// AwaitCluster repeats a first request until the cluster answers it. It fails at once if waiting would not help, as when the nodes
// belong to another cluster.
func (p *Program) AwaitCluster(ctx context.Context, file *clusterfile.File, request func(context.Context) error) error {
	endpoints := strings.Join(file.Endpoints, ", ")
	timedOut, err := p.Await(ctx, "the cluster", endpoints, func(ctx context.Context) error {
		err := request(ctx)
		if err != nil && p.explainLastingError(err, endpoints, file.ClusterID) == nil {
			<-ctx.Done() // so that Await tries again, at its usual pace
		}
		return err
	})
	switch {
	case err == nil || ctx.Err() != nil || errors.Is(err, p.ErrConfig):
		return err
	case timedOut:
		return fmt.Errorf("%w at %s: start the nodes, or set CLAVIGER_ENDPOINTS to their addresses: %w", holder.ErrNoResponse, endpoints, err)
	}
	return p.explainLastingError(err, endpoints, file.ClusterID)
}

// explainLastingError adds a remedy to an error that only people can correct. It returns nil for all others, such as expired collateral,
// a clock that is not set yet, or a quote service that has not started.
func (p *Program) explainLastingError(err error, endpoints string, cluster api.ID) error {
	_, isProblem := errors.AsType[*api.Problem](err)
	_, denied := errors.AsType[*policy.Denied](err)
	switch {
	case refusal.KindOf(err) == refusal.Unproved:
		return nil
	case isProblem:
		return fmt.Errorf("the cluster refuses this program: %w", err)
	case denied:
		return fmt.Errorf(
			"the code or platform of the nodes at %s is not allowed by the cluster's node policy. The operators must update the nodes, or allow that code with 'claviger cluster policy': %w",
			endpoints, err)
	case errors.Is(err, ratls.ErrEpoch):
		return fmt.Errorf(
			"the nodes at %s belong to an epoch before %s, which a recovery has replaced: set CLAVIGER_ENDPOINTS to the nodes of the current epoch. %s: %w",
			endpoints, p.MinEpochSource, holder.LowerEpochAdvice, err)
	case errors.Is(err, client.ErrNodePolicy):
		return holder.ExplainMinimums(err)
	case errors.Is(err, ratls.ErrClusterID), errors.Is(err, client.ErrConfig):
		return fmt.Errorf(
			"%w: %s: the server at %s is not a node of cluster %s. Embed the cluster file of those nodes, or set CLAVIGER_ENDPOINTS to the nodes of this cluster: %w",
			p.ErrConfig, p.ClusterSource, endpoints, cluster, err)
	}
	return nil
}

// NewExplainer returns what explains the cluster's refusals of this program, whose keys are bound to a constraint.
func NewExplainer(place *platform.Place, cluster *client.Client, constraint string) *admission.Explainer {
	return &admission.Explainer{Cluster: cluster, TEE: place.TEE, Constraint: constraint, Approver: place.Approver}
}
