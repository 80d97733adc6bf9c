package holder

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/tsm"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// This file is the start of every kind of workload: AwaitQuote, then Await for the first request, and AwaitApproval for the keys.
// A start waits for what passes by itself, and for what a signature cures without another build. All else ends it.

// AwaitQuote waits until the client has its quote. It returns OwnTEE.
func AwaitQuote(ctx context.Context, wait await.Wait, tee enclave.TEE, cluster *client.Client) (enclave.TEE, error) {
	err := Await(ctx, wait, func(ctx context.Context) error {
		if _, err := cluster.OwnQuote(ctx); err != nil {
			return fmt.Errorf("%w: %w", ratls.ErrAttest, err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return OwnTEE(tee, cluster), nil
}

// Await repeats a short request while its error is temporary or curable.
func Await(ctx context.Context, wait await.Wait, request func(context.Context) error) error {
	wait.Temporary = func(err error) bool { return IsTemporary(err) || IsCurable(err) }
	return wait.For(ctx, request)
}

const approvalInterval = 3 * time.Second

// AwaitApproval repeats a call that may take long, for as long as mustWait accepts its error. That function also reports the wait.
// If ctx ends, the error is the one that the start was waiting for.
func AwaitApproval(ctx context.Context, mustWait func(error) bool, call func(context.Context) error) error {
	err := call(ctx)
	for err != nil && mustWait(err) && pause.For(ctx, approvalInterval) == nil {
		next := call(ctx)
		if next != nil && ctx.Err() != nil {
			break
		}
		err = next
	}
	return err
}

// IsCurable reports whether err is a refusal that approvers or operators lift with one signed statement. A build that the policy
// does not allow is not, because only its owner knows whether it should run.
func IsCurable(err error) bool {
	return errors.Is(err, workloadkeys.ErrDisabled) || errors.Is(err, workloadkeys.ErrWaiting) || NeedsException(err)
}

// WaitingFor returns what a start logs while it waits because of err. It is empty if another machine just does not answer.
func WaitingFor(err error) string {
	switch {
	case IsQuoteFailure(err):
		return "waiting for a quote of this machine"
	case NeedsException(err):
		return "waiting for the cluster's operators"
	case refusal.RepairOf(err) != refusal.NoRepair:
		return "waiting for the repair of the cluster"
	case IsCurable(err):
		return "waiting for approval"
	}
	return ""
}

// LogWait logs why a start waits. The peer is the machine that it has asked.
func LogWait(log *slog.Logger, peer, address string, err error) {
	if text := WaitingFor(err); text != "" {
		log.Warn(text, "reason", err)
		return
	}
	log.Warn("waiting for "+peer, "at", address, "reason", err)
}

// IsTemporary reports whether a start should wait after an error of its first quote or request. That is so for expired collateral, a
// clock that is not set yet, or a quote service that has not started. It is false for errors that only people can correct.
func IsTemporary(err error) bool {
	if refusal.KindOf(err) == refusal.Unproved {
		return true
	}
	_, isProblem := errors.AsType[*api.Problem](err)
	_, denied := errors.AsType[*policy.Denied](err)
	if isProblem || denied {
		return false
	}
	if IsQuoteFailure(err) && errors.Is(err, fs.ErrPermission) { // a firewall's refusal of a connection is such an error too
		return false
	}
	return !slices.ContainsFunc(lastingErrors, func(lasting error) bool { return errors.Is(err, lasting) })
}

// lastingErrors lacks client.ErrReply, because one node's fault must not end a start.
var lastingErrors = []error{
	ratls.ErrEpoch, ratls.ErrClusterID, client.ErrNodePolicy, client.ErrConfig, client.ErrClosed, api.ErrMalformed, api.ErrTooLarge,
	enclave.ErrUnsupported, platform.ErrConfig, tsm.ErrSetting,
}

// IsQuoteFailure reports whether err comes from this machine's quote, and not from the cluster.
func IsQuoteFailure(err error) bool { return errors.Is(err, ratls.ErrAttest) }

// OwnTEE returns a TEE that answers with the client's quote whenever the report data is zero, as in Constraint. So a start needs
// only one quote, which takes a second on TDX.
func OwnTEE(tee enclave.TEE, cluster *client.Client) enclave.TEE { return ownTEE{tee, cluster} }

type ownTEE struct {
	enclave.TEE
	cluster *client.Client
}

// Quote implements enclave.TEE.
func (t ownTEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if reportData == [enclave.ReportDataSize]byte{} {
		return t.cluster.OwnQuote(ctx)
	}
	return t.TEE.Quote(ctx, reportData)
}
