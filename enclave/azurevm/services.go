package azurevm

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave/tdxguest"
	"github.com/claviger/claviger/internal/tsm"
)

// The host's local services. They have the same address in every VM on Azure, and cannot be reached through a proxy.
const (
	certificateURL = "http://169.254.169.254/metadata/THIM/amd/certification"
	quoteURL       = "http://169.254.169.254/acc/tdquote"
	maxResponse    = 256 << 10
	serviceTimeout = 15 * time.Second
)

// newDirectTransport returns a transport that uses no proxy, and does not keep connections open.
func newDirectTransport() http.RoundTripper {
	return &http.Transport{
		DialContext:           (&net.Dialer{Timeout: 5 * time.Second}).DialContext,
		DisableKeepAlives:     true,
		ResponseHeaderTimeout: serviceTimeout,
	}
}

// hardwareEvidence attests the TPM's key. It consists of the paravisor's report, and the certificates or the TD quote that
// link the hardware's part of that report to the vendor.
type hardwareEvidence struct {
	report       *hclReport
	leaf, issuer []byte // on SEV-SNP
	tdQuote      []byte // on TDX
	expires      time.Time
}

// hardwareEvidenceTTL is how long hardwareEvidence is cached. It must expire, because the certificates change with the
// machine's firmware.
const hardwareEvidenceTTL = time.Hour

// retryAfterFailure is how long earlier evidence is used after a service has failed, before the service is called again.
const retryAfterFailure = time.Minute

// errOtherReport says that a response of the host's service does not match the paravisor's report.
var errOtherReport = errors.New("the response is for another report")

// currentHardwareEvidence returns the hardware evidence for a quote over reportData, from the cache if possible. The caller
// holds t.serviceQueue.
func (t *TEE) currentHardwareEvidence(ctx context.Context, reportData [64]byte) (*hardwareEvidence, error) {
	earlier := t.cached
	var r *hclReport
	var err error
	if t.config.BoundReport {
		r, err = t.boundReport(ctx, attest.AzureUserData(reportData))
		if err != nil {
			return nil, err
		}
		earlier = earlier.withReport(r) // nil unless the cached certificates also cover the new report
	}
	now := t.config.Clock()
	if earlier != nil && now.Before(earlier.expires) {
		return earlier, nil
	}
	if r == nil { // BoundReport is off, so no report has been read yet
		r, err = t.readConsistentReport()
		if err != nil {
			return nil, err
		}
	}

	ctx = context.WithoutCancel(ctx) // the next caller can use the response too
	h := &hardwareEvidence{report: r, expires: now.Add(hardwareEvidenceTTL)}
	if r.SNP != nil {
		h.leaf, h.issuer, err = t.fetchCertificates(ctx, r.SNP)
	} else {
		h.tdQuote, err = t.fetchTDQuote(ctx, r)
	}
	if err != nil {
		if earlier == nil {
			return nil, serviceFault(err)
		}
		// Keep using the earlier evidence until the service works again.
		h = new(*earlier)
		h.expires = now.Add(retryAfterFailure)
	}
	t.cached = h
	return h, nil
}

// serviceFault adds a remedy to a failure of the host's service.
func serviceFault(err error) error {
	remedy := "Azure's instance metadata service does not respond: check that no firewall rule or route of this VM blocks 169.254.169.254"
	if errors.Is(err, errOtherReport) || errors.Is(err, ErrOtherTD) {
		remedy = "Azure's instance metadata service returned an invalid response: try again later, or stop and start the VM to get another host"
	}
	return &tsm.Fault{Need: NeedService, Err: err, Remedy: remedy}
}

// withReport returns a copy of h with the newer report r, or nil if h cannot attest r. A chip's certificate is valid for many
// reports, whereas a TD quote covers only one. The receiver may be nil.
func (h *hardwareEvidence) withReport(r *hclReport) *hardwareEvidence {
	if h == nil || r.SNP == nil || !r.SNP.SignedBy(h.leaf) {
		return nil
	}
	return &hardwareEvidence{report: r, leaf: h.leaf, issuer: h.issuer, expires: h.expires}
}

// fetchCertificates returns the certificate of the key that signed the report, and that of its issuer.
func (t *TEE) fetchCertificates(ctx context.Context, r *snp.Report) (leaf, issuer []byte, err error) {
	var answer struct {
		Leaf  string `json:"vcekCert"`
		Chain string `json:"certificateChain"`
	}
	if err := t.callService(ctx, http.MethodGet, certificateURL, nil, &answer); err != nil {
		return nil, nil, err
	}
	leafPEM, _ := pem.Decode([]byte(answer.Leaf))
	issuerPEM, _ := pem.Decode([]byte(answer.Chain)) // the intermediate comes first, then the root
	if leafPEM == nil || issuerPEM == nil {
		return nil, nil, errors.New("the response has no certificates")
	}
	if !r.SignedBy(leafPEM.Bytes) || !issuedBy(leafPEM.Bytes, issuerPEM.Bytes) { // a host may still serve the certificate for its earlier firmware
		return nil, nil, fmt.Errorf("%w: its certificates do not match the signing key", errOtherReport)
	}
	return leafPEM.Bytes, issuerPEM.Bytes, nil
}

// issuedBy reports whether the certificate leaf was signed with the key in the certificate issuer.
func issuedBy(leaf, issuer []byte) bool {
	leafCert, err := x509.ParseCertificate(leaf)
	if err != nil {
		return false
	}
	issuerCert, err := x509.ParseCertificate(issuer)
	if err != nil {
		return false
	}
	return issuerCert.CheckSignature(leafCert.SignatureAlgorithm, leafCert.RawTBSCertificate, leafCert.Signature) == nil
}

// fetchTDQuote asks the host to convert the paravisor's TDREPORT into a quote, and checks that the quote matches the report.
func (t *TEE) fetchTDQuote(ctx context.Context, r *hclReport) ([]byte, error) {
	request, err := json.Marshal(map[string]string{"report": base64.RawURLEncoding.EncodeToString(r.TDReport)})
	if err != nil {
		return nil, err
	}
	var answer struct {
		Quote string `json:"quote"`
	}
	if err := t.callService(ctx, http.MethodPost, quoteURL, request, &answer); err != nil {
		return nil, err
	}
	raw, err := base64.RawURLEncoding.DecodeString(string(bytes.TrimRight([]byte(answer.Quote), "=")))
	if err != nil {
		return nil, fmt.Errorf("the quote is not in Base64: %w", err)
	}
	raw = attest.Unpadded(raw)
	q, err := attest.Parse(raw)
	switch {
	case err != nil:
		return nil, err
	case q.TDX() == nil || !tdxguest.SameTD(raw, r.TDReport):
		return nil, ErrOtherTD
	case r.Vouched(q.ReportData()) != nil: // the quote does not bind the runtime data in the paravisor's report
		return nil, fmt.Errorf("%w: its quote has different report data", errOtherReport)
	}
	return raw, nil
}

// callService sends a request to a service of the host, and decodes the JSON response into result.
func (t *TEE) callService(ctx context.Context, method, url string, body []byte, result any) error {
	ctx, cancel := context.WithTimeout(ctx, serviceTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Metadata", "true")
	r.Header.Set("Content-Type", "application/json")
	answer, err := t.config.Services.RoundTrip(r) // RoundTrip follows no redirects
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(answer.Body, maxResponse+1)) // one more byte reveals a response that is too large
	switch {
	case err != nil:
		return err
	case answer.StatusCode != http.StatusOK:
		return fmt.Errorf("%s answers %d: %.200q", url, answer.StatusCode, raw)
	case len(raw) > maxResponse:
		return fmt.Errorf("%s returned more than %d bytes", url, maxResponse)
	}
	return json.Unmarshal(raw, result)
}
