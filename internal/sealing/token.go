package sealing

import (
	"context"
	"crypto/sha512"
	"fmt"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
)

// tokenLabel keeps a token's report data apart from that of attested TLS. A caller who could choose report data would obtain all keys.
const tokenLabel = "claviger/token/v1:"

// An audience and a challenge have no line break, so each triple of inputs has its own report data. A challenge is also the
// token's nonce, which has at most api.MaxNonce bytes.
var (
	audienceForm  = lazyregexp.New(`^[!-~]{1,255}$`)
	challengeForm = lazyregexp.New(`^[!-~]{16,64}$`)
)

// tokenReportData is a released format, which relying parties compute too.
func tokenReportData(audience, challenge string, data []byte) api.ReportData {
	return sha512.Sum512(fmt.Appendf(nil, "%s%s\n%s\n%s", tokenLabel, audience, challenge, data))
}

// Token implements claviger.Keys.Token.
func (k *Keys) Token(ctx context.Context, audience, challenge string, data []byte) (string, error) {
	if k.closed.Load() {
		return "", ErrClosed
	}
	return k.conn.Token(ctx, audience, challenge, data)
}

// Token returns the cluster's signed verdict on a new quote of this process.
func (c *Connection) Token(ctx context.Context, audience, challenge string, data []byte) (string, error) {
	if !audienceForm.MatchString(audience) {
		return "", fmt.Errorf("%w: a token's audience has 1 to 255 visible ASCII characters, without spaces", ErrConfig)
	}
	if !challengeForm.MatchString(challenge) {
		return "", fmt.Errorf("%w: a token's challenge has 16 to 64 visible ASCII characters, without spaces", ErrConfig)
	}
	verdict, err := c.requestVerdict(ctx, tokenReportData(audience, challenge, data), api.Nonce(challenge))
	if err != nil {
		return "", c.explainError(ctx, err)
	}
	if verdict.OK {
		return verdict.Token, nil
	}

	problem := problemOfVerdict(verdict)
	if refusal.KindOf(problem).IsVerdict() {
		return "", withKind(ErrDenied, c.AddHint(ctx, problem))
	}
	return "", withKind(ErrUnavailable, problem)
}

// requestVerdict serves one caller at a time. The quote device is slow, and the process needs it for its own connections too.
func (c *Connection) requestVerdict(ctx context.Context, reportData api.ReportData, nonce api.Nonce) (api.Verdict, error) {
	select {
	case c.tokenTurn <- struct{}{}:
		defer func() { <-c.tokenTurn }()
	case <-ctx.Done():
		return api.Verdict{}, context.Cause(ctx)
	}
	evidence, err := c.Place.QuoteAlone(ctx, reportData)
	if err != nil {
		return api.Verdict{}, fmt.Errorf("%w: this machine's evidence could not be produced: %w", ErrUnavailable, err)
	}
	request := api.AttestRequest{
		Quote:      evidence.Quote,
		Nonce:      nonce,
		ReportData: &reportData, // quotes pass through the host, which could substitute an older one
		Constraint: c.Policy,
	}
	verdict, err := c.Cluster.Attest(ctx, request)
	if err != nil || verdict.OK || !refusal.KindOf(problemOfVerdict(verdict)).OneHostCanCause() {
		return verdict, err
	}

	// The cluster may lack current collateral for this platform.
	collateral, _ := c.Place.OptionalCollateral(ctx, evidence.Quote) // it never fails
	if collateral == nil {
		return verdict, nil
	}
	request.Collateral, err = collateral.Marshal()
	if err != nil {
		return api.Verdict{}, err
	}
	return c.Cluster.Attest(ctx, request)
}

func problemOfVerdict(v api.Verdict) *api.Problem {
	problem := api.NewProblem(v.Code, v.Error)
	problem.Failures = v.Failures
	return problem
}
