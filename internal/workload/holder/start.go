package holder

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/tsm"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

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

// WaitingForQuote is what a process logs while IsQuoteFailure holds for the reason of its wait.
const WaitingForQuote = "waiting for a quote of this machine"

// IsQuoteFailure reports whether err comes from this machine's quote, and not from the cluster.
func IsQuoteFailure(err error) bool { return errors.Is(err, ratls.ErrAttest) }

// AwaitQuote waits until tee produces a quote. It returns a TEE that answers with that quote whenever the report data is zero, as in
// Constraint. So a start learns what it runs with one quote, which takes a second on TDX.
func AwaitQuote(ctx context.Context, tee enclave.TEE, wait await.Wait) (enclave.TEE, error) {
	known := quotedTEE{TEE: tee}
	wait.Temporary = IsTemporary
	err := wait.For(ctx, func(ctx context.Context) (err error) {
		known.quote, err = tee.Quote(ctx, [enclave.ReportDataSize]byte{})
		if err != nil {
			return fmt.Errorf("%w: %w", ratls.ErrAttest, err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return known, nil
}

type quotedTEE struct {
	enclave.TEE
	quote []byte
}

// Quote implements enclave.TEE.
func (t quotedTEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if reportData == [enclave.ReportDataSize]byte{} {
		return t.quote, nil
	}
	return t.TEE.Quote(ctx, reportData)
}
