package app

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

const (
	requestTimeout  = 5 * time.Second // after this time, the app logs that it is waiting
	waitLogInterval = time.Minute
)

// parseWaitLimit returns how long the app may wait for its cluster or database. 0 means without a limit.
func (c *Config) parseWaitLimit() (time.Duration, error) {
	text := c.Getenv("CLAVIGER_WAIT")
	if text == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%w: CLAVIGER_WAIT is %.40q; use a duration such as 5m, or leave it empty to wait indefinitely", ErrConfig, text)
	}
	return d, nil
}

// awaitAnswer calls tryOnce, and repeats it after each timeout, because the other machine may still be booting. Any other error is
// returned at once. If CLAVIGER_WAIT passes without an answer, timedOut is true. The log describes the other machine by peerName and
// peerAddress.
func (a *App) awaitAnswer(ctx context.Context, peerName, peerAddress string, tryOnce func(context.Context) error) (timedOut bool, err error) {
	limit, err := a.cfg.parseWaitLimit()
	if err != nil {
		return false, err
	}
	began := time.Now()
	var lastLog time.Time
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		err := tryOnce(attemptCtx)
		attemptTimedOut := attemptCtx.Err() != nil
		cancel()
		switch {
		case err == nil:
			return false, nil
		case ctx.Err() != nil:
			return false, ctx.Err()
		case !attemptTimedOut:
			return false, err
		case limit > 0 && time.Since(began) >= limit:
			return true, fmt.Errorf("no response within %v: %w", limit, err)
		}
		if lastLog.IsZero() || time.Since(lastLog) >= waitLogInterval {
			lastLog = time.Now()
			a.Log.Warn("waiting for "+peerName, "at", peerAddress, "reason", err)
		}
	}
}

// awaitEnabled returns the result of get. If get needs a disabled key version while the app is starting, an error would end the app.
// So awaitEnabled then waits for the approvers to enable the version, and retries.
func awaitEnabled[T any](ctx context.Context, a *App, get func() (T, error)) (T, error) {
	for {
		before := a.policyKeys.Live()
		got, err := get()
		if !errors.Is(err, workloadkeys.ErrDisabled) || a.started.Load() {
			return got, err
		}
		a.Log.Warn("waiting for the approvers of the policy", "reason", err)

		// Retry when the versions change, when the app has started, or after waitLogInterval.
		retryAt := time.Now().Add(waitLogInterval)
		for a.policyKeys.Live() == before && time.Now().Before(retryAt) && !a.started.Load() {
			if pause.For(ctx, time.Second) != nil {
				return got, err
			}
			_, _ = a.policyKeys.Refresh(ctx) // poll only the versions, because requests for keys would use up the machine's quota
		}
	}
}

// awaitCluster waits until the cluster answers. It fails at once if the servers are not nodes of this cluster, because waiting would not help.
func (a *App) awaitCluster(ctx context.Context, file *clusterfile.File) error {
	endpoints := strings.Join(file.Endpoints, ", ")
	timedOut, err := a.awaitAnswer(ctx, "the cluster", endpoints, func(ctx context.Context) error {
		_, err := a.Cluster.Cluster(ctx)
		return err
	})
	switch {
	case err == nil || ctx.Err() != nil || errors.Is(err, ErrConfig):
		return err
	case timedOut:
		return fmt.Errorf("app: no cluster node responded at %s: start the nodes, or set CLAVIGER_ENDPOINTS to their addresses: %w", endpoints, err)
	}
	return a.explainClusterError(err, endpoints, file.ClusterID)
}

// explainClusterError adds a remedy to a permanent error.
func (a *App) explainClusterError(err error, endpoints string, cluster api.ID) error {
	_, isProblem := errors.AsType[*api.Problem](err)
	_, refused := errors.AsType[*ratls.RefusedError](err)
	_, denied := errors.AsType[*policy.Denied](err)
	switch {
	case isProblem || refused:
		return fmt.Errorf("app: the cluster refuses this app: %w", err)
	case denied:
		return fmt.Errorf(
			"app: the code or platform of the nodes at %s is not allowed by the cluster's node policy. The operators must update the nodes, or allow that code with 'claviger cluster policy': %w",
			endpoints, err)
	case errors.Is(err, ratls.ErrEpoch):
		return fmt.Errorf(
			"app: the nodes at %s belong to an epoch before Config.MinEpoch, which a recovery has replaced: set CLAVIGER_ENDPOINTS to the nodes of the current epoch: %w",
			endpoints, err)
	}
	return fmt.Errorf(
		"%w: Cluster: the server at %s is not a node of cluster %s. Embed the cluster file of those nodes, or set CLAVIGER_ENDPOINTS to the nodes of this cluster: %w",
		ErrConfig, endpoints, cluster, err)
}
