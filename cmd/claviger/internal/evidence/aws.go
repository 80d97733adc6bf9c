package evidence

import (
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
)

var errPublicKey = errors.New("the public key is not the required one")

var awsDemands = []string{"nonce", "user_data", "report_data", "public_key", "pcrs", "pcr_selection", "allow_debug"}

// awsKind returns the kind for NitroTPM or Nitro Enclave attestation documents.
func awsKind(tee attest.TEE, alias string) kind {
	return kind{
		name:          string(tee),
		alias:         alias,
		parts:         []string{"document"},
		optional:      []string{"root"},
		demands:       awsDemands,
		variableSizes: true,
		verify:        func(j *job) (map[string]any, error) { return j.verifyAWSDocument(tee) },
	}
}

// awsVerifier returns a verifier that trusts the certificate in the part "root", or AWS's root if that part is absent.
func (j *job) awsVerifier() (*nitro.Verifier, error) {
	root := nitro.AWSRoot()
	if raw := j.files["root"]; raw != nil {
		var err error
		root, err = x509.ParseCertificate(raw)
		if err != nil {
			return nil, fmt.Errorf("%w: the root: %w", nitro.ErrChain, err)
		}
	}
	noCaches := nitro.Caches{Certificates: -1, Documents: -1}
	return nitro.NewVerifier(root, noCaches)
}

func (j *job) verifyAWSDocument(want attest.TEE) (map[string]any, error) {
	d, err := nitro.Parse(j.files["document"])
	if err != nil {
		return nil, err
	}
	got := attest.Nitro
	if d.TPM {
		got = attest.NitroTPM
	}
	if got != want {
		return nil, fmt.Errorf("%w: its kind is %s, whose measurement registers have different meanings than in %s", nitro.ErrPayload, got, want)
	}

	v, err := j.awsVerifier()
	if err != nil {
		return nil, err
	}
	proof, err := v.Verify(d, j.now)
	if err != nil {
		return nil, err
	}
	// The verifier allows for clock skew. That allowance does not apply to a time that the user has specified.
	if j.explicitTime && j.now.Before(proof.LeafNotBefore) {
		return nil, fmt.Errorf("%w: its leaf certificate is not valid before %s", nitro.ErrEarly, proof.LeafNotBefore.UTC().Format(time.RFC3339))
	}
	return describeAWS(d, proof), j.demand.checkAWS(d)
}

// checkAWS checks that a verified document meets the demand, that is, the caller's requirements.
func (d *demand) checkAWS(doc *nitro.Document) error {
	if doc.Debug() && !d.allowDebug {
		return fmt.Errorf("%w: the enclave is in debug mode", errDebug)
	}
	for _, field := range []struct {
		refusal   error
		want, got []byte
	}{
		{errNonce, d.nonce, doc.Nonce},
		{errUserData, d.userData, doc.UserData},
		{errReportData, d.reportData, doc.UserData}, // AWS's documents carry the report data as user data
		{errPublicKey, d.publicKey, doc.PublicKey},
	} {
		if field.want != nil && len(field.got) == 0 {
			return fmt.Errorf("%w: the document has none", field.refusal)
		}
		if err := checkDemandedValue(field.refusal, field.want, field.got); err != nil {
			return err
		}
	}

	for _, n := range d.selection {
		if doc.PCRs[n] == nil {
			return fmt.Errorf("%w: PCR %d", errNotQuoted, n)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(d.pcrs)) {
		if doc.PCRs[n] == nil {
			return fmt.Errorf("%w: the document has no PCR %d", errPCRs, n)
		}
		if err := checkDemandedValue(errPCRs, d.pcrs[n], doc.PCRs[n]); err != nil {
			return fmt.Errorf("PCR %d: %w", n, err)
		}
	}
	if !doc.TPM && doc.PCRs[0] == nil && !d.allowDebug {
		return fmt.Errorf("%w: it lacks PCR0, so the enclave may be in debug mode", nitro.ErrPayload)
	}
	return nil
}

func describeAWS(d *nitro.Document, proof *nitro.Proof) map[string]any {
	pcrs := make(map[int]string)
	for n, value := range d.PCRs {
		pcrs[n] = hex.EncodeToString(value)
	}
	claims := map[string]any{
		"module_id":       d.ModuleID,
		"digest":          "SHA384",
		"timestamp_ms":    d.Timestamp.UnixMilli(),
		"debug":           d.Debug(),
		"pcrs":            pcrs,
		"leaf_not_before": proof.LeafNotBefore.Unix(),
		"leaf_not_after":  proof.LeafNotAfter.Unix(),
	}
	for name, value := range map[string][]byte{"user_data": d.UserData, "nonce": d.Nonce, "public_key": d.PublicKey} {
		claims[name] = nil // an absent field appears as null
		if value != nil {
			claims[name] = hex.EncodeToString(value)
		}
	}
	return claims
}
