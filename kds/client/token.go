package client

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/internal/verdict"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// ErrToken means that an attestation result is genuine, but has an unexpected cluster, policy, enclave, epoch or root of trust.
// Errors of package ear are returned unchanged.
var ErrToken = errors.New("kds client: attestation result refused")

// NotAffirmedError is an ErrToken for a result that is genuine and as expected, but does not approve the evidence.
type NotAffirmedError struct {
	Result *ear.Result // says why
}

func (e *NotAffirmedError) Error() string {
	return "the result is genuine, but gives no approval of the evidence: status " + e.Result.Appraisal.Status.String()
}

func (e *NotAffirmedError) Unwrap() error { return ErrToken }

// TokenVerifier checks attestation results of one cluster without a network. A relying party makes it from a cluster that it has
// verified once, or from a cluster file. The zero TokenVerifier refuses everything.
type TokenVerifier struct {
	keys      ear.Keys
	clusterID api.ID
	root      api.RootOfTrust
}

// NewTokenVerifier returns a verifier for one cluster. The cluster id must come from measured bytes or from a trusted person. The
// manifest and the identity key may come from anywhere, such as Client.Cluster, a cluster file or an untrusted party, because the id
// is their hash.
func NewTokenVerifier(clusterID api.ID, manifest []byte, identityKey ed25519.PublicKey) (*TokenVerifier, error) {
	id, err := api.ClusterID(manifest, identityKey)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if id != clusterID {
		return nil, fmt.Errorf("%w: manifest and identity key are those of cluster %s, the pinned id is %s", ErrConfig, id, clusterID)
	}
	m, err := api.ParseManifest(manifest)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	keys, err := ear.NewKeys(identityKey)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return &TokenVerifier{keys: keys, clusterID: clusterID, root: m.Root}, nil
}

// TokenVerifier fetches the cluster's manifest and identity key, and checks them against the pinned id. The result verifies
// attestation results without the cluster.
func (c *Client) TokenVerifier(ctx context.Context) (*TokenVerifier, error) {
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	return NewTokenVerifier(c.cfg.ClusterID, cluster.Manifest, cluster.IdentityKey)
}

// KeySet returns the pinned key as a JWKS document for generic JWT libraries. GET /.well-known/jwks.json serves the same document,
// but only the result of KeySet is verified.
func (v *TokenVerifier) KeySet() api.KeySet {
	set := api.KeySet{Keys: []api.JSONWebKey{}}
	for _, key := range v.keys.JWKs() {
		set.Keys = append(set.Keys, api.JSONWebKey(key))
	}
	return set
}

// Expect lists a relying party's requirements for a result. The zero Expect is refused. The requester of a result chooses its
// nonce and constraint, and may have chosen them to fit its own enclave.
type Expect struct {
	// Nonce is the nonce that the relying party chose. If it is nil, the result must have no nonce.
	Nonce api.Nonce
	// AnyNonceUnsafe skips the check of the nonce. Anybody who has seen the result can then replay it until it expires.
	AnyNonceUnsafe bool
	// Constraint is the constraint that the cluster must have checked. It does not have to be in canonical form. It is required
	// unless AnyConstraintUnsafe is set, and must have no policy.Constraint.Weaknesses.
	Constraint string
	// AnyConstraintUnsafe skips the check of the constraint. The caller must then check Result.Evidence itself.
	AnyConstraintUnsafe bool
	// ReportData must equal the report data in the evidence. This binds the result to a challenge, channel or key. It is required
	// unless AnyReportDataUnsafe is set.
	ReportData *api.ReportData
	// AnyReportDataUnsafe skips the check of the report data. Anybody who has a copy of a good quote then passes.
	AnyReportDataUnsafe bool
	// AllowWarning also accepts the status ear.Warning, which outdated firmware has.
	AllowWarning bool
	// MinEpoch is the lowest epoch of the cluster to accept.
	MinEpoch uint64
}

// Verify checks a result as of the given time. It returns no error only if the caller may rely on the enclave: the result is
// as expected, and its status is ear.Affirming, or its only warning is that of a fully patched SGX server. For any other status,
// the error is a *NotAffirmedError.
func (v *TokenVerifier) Verify(token string, now time.Time, want Expect) (*ear.Result, error) {
	if (want.ReportData == nil) != want.AnyReportDataUnsafe {
		return nil, fmt.Errorf("%w: set either Expect.ReportData, without which a copied quote passes, or AnyReportDataUnsafe", ErrConfig)
	}
	if c, err := policy.ParseConstraint(want.Constraint); err == nil { // verifyExpected reports a malformed one
		if err := verdict.CheckConstraint(c); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrConfig, err)
		}
	}
	r, err := v.verifyExpected(token, now, want)
	if err != nil {
		return nil, err
	}
	status := r.Appraisal.Status
	acceptsWarning := status == ear.Warning && (want.AllowWarning || isPatchedSGX(r))
	if status != ear.Affirming && !acceptsWarning {
		return nil, &NotAffirmedError{Result: r}
	}
	return r, nil
}

// isPatchedSGX reports whether a policy has accepted the evidence, and only the TCB status SWHardeningNeeded causes a warning.
// No update removes that status from most SGX servers.
func isPatchedSGX(r *ear.Result) bool {
	others := r.Appraisal.Vector
	others.Hardware = ear.NoClaim
	isAccepted := r.Appraisal.Verdict.OK && len(r.Appraisal.PolicyIDs) > 0
	return isAccepted && r.Evidence.Status == attest.StatusSWHardeningNeeded && others.Worst() == ear.Affirming
}

// verifyExpected checks everything about a result except for its status.
func (v *TokenVerifier) verifyExpected(token string, now time.Time, want Expect) (*ear.Result, error) {
	policyID, err := want.policyID()
	if err != nil {
		return nil, err
	}
	var r *ear.Result
	if want.AnyNonceUnsafe {
		r, err = ear.VerifyAnyNonce(token, v.keys, now)
	} else {
		r, err = ear.Verify(token, v.keys, now, want.Nonce)
	}
	if err != nil {
		return nil, err
	}
	if err := v.checkExpected(r, want, policyID); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrToken, err)
	}
	return r, nil
}

// policyID returns the name of the required policy, or "" if any policy is accepted.
func (e *Expect) policyID() (string, error) {
	switch {
	case e.AnyConstraintUnsafe && e.Constraint != "":
		return "", fmt.Errorf("%w: Constraint and AnyConstraintUnsafe contradict each other", ErrConfig)
	case e.AnyNonceUnsafe && e.Nonce != nil:
		return "", fmt.Errorf("%w: Nonce and AnyNonceUnsafe contradict each other", ErrConfig)
	case e.AnyConstraintUnsafe:
		return "", nil
	case e.Constraint == "":
		return "", fmt.Errorf("%w: Expect.Constraint is empty; name the constraint that the enclave must satisfy", ErrConfig)
	}
	c, err := policy.ParseConstraint(e.Constraint)
	if err != nil {
		return "", err
	}
	return api.PolicyURN(c.String())
}

func (v *TokenVerifier) checkExpected(r *ear.Result, want Expect, policyID string) error {
	a := &r.Appraisal
	// The cluster refuses forged or wrongly bound evidence before it checks a policy. Such a result names no policy.
	refusedBeforePolicy := !a.Verdict.OK && len(a.PolicyIDs) == 0
	e := r.Evidence
	switch {
	case r.Issuer != api.ClusterURN(v.clusterID):
		return fmt.Errorf("its issuer is %.100s", r.Issuer)
	case a.Verdict.Epoch < want.MinEpoch:
		return fmt.Errorf("it belongs to epoch %d, but epoch %d was already seen", a.Verdict.Epoch, want.MinEpoch)
	case policyID != "" && !refusedBeforePolicy && !slices.Equal(a.PolicyIDs, []string{policyID}):
		return fmt.Errorf("it was appraised under policy %.200q, want %s", a.PolicyIDs, policyID)
	case e != nil && (!attest.TrustCovers(v.root.ID, e.Root) || e.Simulated != v.root.Simulated):
		return errors.New("the evidence's root of trust differs from the one in the cluster's manifest")
	case e != nil && want.ReportData != nil && e.ReportData != [64]byte(*want.ReportData):
		return errors.New("the evidence carries other report data")
	}
	return nil
}

// checkVerdict verifies the answer to req. The token must have the request's nonce and constraint, and must match the verdict. The
// token is checked at the verdict's own time, because the answer has just come over an attested channel.
func (c *Client) checkVerdict(v *api.Verdict, req *api.AttestRequest, epoch uint64) error {
	if v.ClusterID != c.cfg.ClusterID || v.Epoch < epoch {
		return fmt.Errorf("verdict of cluster %s, epoch %d", v.ClusterID, v.Epoch)
	}
	keys, err := ear.NewKeys(c.identityKey())
	if err != nil {
		return err
	}
	tokens := TokenVerifier{
		keys:      keys,
		clusterID: c.cfg.ClusterID,
		root:      api.RootOfTrust{ID: c.cfg.Root.ID(), Simulated: c.cfg.Root.Simulated},
	}
	want := Expect{Nonce: req.Nonce, Constraint: req.Constraint, AnyConstraintUnsafe: req.Constraint == "", MinEpoch: epoch}
	if v.OK {
		want.ReportData = req.ReportData
	}
	r, err := tokens.verifyExpected(v.Token, v.Time, want)
	if err != nil {
		return err
	}
	if req.TokenAlg != "" && string(r.Algorithm) != req.TokenAlg {
		return fmt.Errorf("%w: its algorithm is called %s", ErrToken, r.Algorithm)
	}
	signed := r.Appraisal.Verdict
	sameResult := signed.OK == v.OK && signed.Code == string(v.Code) && signed.Stage == v.Stage
	if !sameResult || signed.Constraint != v.Constraint || signed.Epoch != v.Epoch {
		return fmt.Errorf("%w: verdict and token differ", ErrToken)
	}
	if r.Evidence != nil && string(r.Evidence.Status) != v.Status {
		return fmt.Errorf("%w: TCB status %q in the verdict, %q in the token", ErrToken, v.Status, r.Evidence.Status)
	}
	if v.OK && r.Appraisal.Status == ear.Contraindicated { // as nodes of 0.14.0 answer for a debug enclave
		v.OK = false
		v.Code = api.CodePolicyDenied
		v.Error = "the evidence is genuine, but its result is contraindicated"
	}
	return nil
}
