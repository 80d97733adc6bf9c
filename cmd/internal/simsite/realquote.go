package simsite

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	guest "github.com/google/go-tdx-guest/testing"
	"github.com/google/go-tdx-guest/testing/testdata"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/policy"
)

// realQuoteTime is a time at which the sample's collateral was valid. It has expired since.
var realQuoteTime = time.Date(2023, time.July, 1, 1, 0, 0, 0, time.UTC)

var errSample = errors.New("the sample of go-tdx-guest has no TCB signing chain")

// verifyRealQuote verifies a quote from real hardware against Intel's certificates, at realQuoteTime. It also checks that
// the quote is refused after one bit is changed, because otherwise a verifier that accepts everything would pass.
func verifyRealQuote() (attest.Claims, error) {
	// The sample has some text appended to the quote, which the strict parser would refuse.
	size, err := attest.QuoteSize(testdata.RawQuote)
	if err != nil {
		return attest.Claims{}, err
	}
	raw := testdata.RawQuote[:size]
	collateral, err := sampleCollateral()
	if err != nil {
		return attest.Claims{}, err
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		return attest.Claims{}, err
	}
	verified, err := verifyAt(verifier, raw, collateral)
	if err != nil {
		return attest.Claims{}, err
	}

	forged := append([]byte(nil), raw...)
	forged[200] ^= 1 // a byte in the signed report body
	_, err = verifyAt(verifier, forged, collateral)
	if err == nil {
		return attest.Claims{}, fmt.Errorf("%w: a quote with one changed bit was accepted", ErrStep)
	}
	if e, ok := errors.AsType[*attest.Error](err); !ok || e.Stage != attest.StageSignature {
		return attest.Claims{}, fmt.Errorf("%w: a quote with one changed bit was refused for another reason: %w", ErrStep, err)
	}
	return verified.Claims(), checkRefusedByPolicy(verified)
}

// checkRefusedByPolicy checks that even the most lenient constraint for this TD refuses the platform's TCB.
func checkRefusedByPolicy(verified *attest.Verified) error {
	constraint, err := policy.ParseConstraint(fmt.Sprintf("TD:%x FIRMWARE_ONLY_UNSAFE SEC:STALE", verified.Claims().TDX.MRTD))
	if err != nil {
		return err
	}
	denied, ok := errors.AsType[*policy.Denied](constraint.Check(verified, realQuoteTime))
	if !ok || !slices.ContainsFunc(denied.Failures, func(f policy.Failure) bool { return f.Clause == "SEC:STALE" }) {
		return fmt.Errorf("%w: the policy says %v about the sample, want clause SEC:STALE", ErrStep, denied)
	}
	return nil
}

func verifyAt(verifier *attest.Verifier, raw []byte, collateral *attest.Collateral) (*attest.Verified, error) {
	quote, err := attest.Parse(raw)
	if err != nil {
		return nil, err
	}
	return verifier.Verify(quote, collateral, realQuoteTime)
}

func sampleCollateral() (*attest.Collateral, error) {
	header := guest.TcbInfoHeader["Tcb-Info-Issuer-Chain"]
	if len(header) != 1 {
		return nil, errSample
	}
	chain, err := url.PathUnescape(header[0])
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errSample, err)
	}
	return &attest.Collateral{
		TCBInfo:         testdata.TcbInfoBody,
		QEIdentity:      testdata.QeIdentityBody,
		TCBSigningChain: []byte(chain),
		PCKCRL:          testdata.PckCrlBody,
		RootCRL:         testdata.RootCrlBody,
	}, nil
}
