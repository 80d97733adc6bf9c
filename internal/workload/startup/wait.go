package startup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/workload/admission"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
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

// newWait returns a wait that ends at CLAVIGER_WAIT. The log describes the other machine by peerName and peerAddress.
func (p *Program) newWait(peerName, peerAddress string) (await.Wait, error) {
	limit, err := p.parseWaitLimit()
	if limit > 0 {
		limit = max(limit, await.FirstTimeout) // the first attempt has its full time
	}
	report := func(err error) { holder.LogWait(p.Log, peerName, peerAddress, err) }
	return await.Wait{Limit: limit, Report: await.Occasionally(report)}, err
}

// Await calls tryOnce, and repeats it after each timeout, because the other machine may still be booting. Any other error is
// returned at once. If CLAVIGER_WAIT passes without an answer, the error is await.ErrLimit.
func (p *Program) Await(ctx context.Context, peerName, peerAddress string, tryOnce func(context.Context) error) error {
	wait, err := p.newWait(peerName, peerAddress)
	if err != nil {
		return err
	}
	return wait.For(ctx, tryOnce)
}

// AwaitQuote is holder.AwaitQuote with the program's limit and log.
func (p *Program) AwaitQuote(ctx context.Context, tee enclave.TEE, cluster *client.Client) (enclave.TEE, error) {
	wait, err := p.newWait("", "")
	if err != nil {
		return nil, err
	}
	return holder.AwaitQuote(ctx, wait, tee, cluster)
}

// AwaitCluster is holder.Await with the program's limit and log. It fails at once if waiting would not help, as when the nodes
// belong to another cluster.
func (p *Program) AwaitCluster(ctx context.Context, file *clusterfile.File, request func(context.Context) error) error {
	endpoints := strings.Join(file.Endpoints, ", ")
	wait, err := p.newWait("the cluster", endpoints)
	if err != nil {
		return err
	}
	err = holder.Await(ctx, wait, request)
	switch {
	case err == nil || ctx.Err() != nil || holder.IsQuoteFailure(err) || holder.IsCurable(err):
		return err
	case errors.Is(err, await.ErrLimit):
		return fmt.Errorf("%w at %s: start the nodes, or set CLAVIGER_ENDPOINTS to their addresses: %w", holder.ErrNoResponse, endpoints, err)
	}
	return p.explainLastingError(err, endpoints, file.ClusterID)
}

// explainLastingError adds a remedy to an error that is not temporary.
func (p *Program) explainLastingError(err error, endpoints string, cluster api.ID) error {
	_, isProblem := errors.AsType[*api.Problem](err)
	_, denied := errors.AsType[*policy.Denied](err)
	switch {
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
	return err
}

// NewExplainer returns what explains the cluster's refusals of this program, whose keys are bound to a constraint.
func NewExplainer(place *platform.Place, cluster *client.Client, constraint string) *admission.Explainer {
	return &admission.Explainer{Cluster: cluster, TEE: holder.OwnTEE(place.TEE, cluster), Constraint: constraint, Approver: place.Approver}
}
