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

// The host's local services. They are at one address in every VM on Azure, and no proxy leads there.
const (
	certificateURL = "http://169.254.169.254/metadata/THIM/amd/certification"
	quoteURL       = "http://169.254.169.254/acc/tdquote"
	maxAnswer      = 256 << 10
	serviceTime    = 15 * time.Second
)

// direct is a connection without proxies, that is not kept.
func direct() http.RoundTripper {
	return &http.Transport{DialContext: (&net.Dialer{Timeout: 5 * time.Second}).DialContext, DisableKeepAlives: true, ResponseHeaderTimeout: serviceTime}
}

// hardware is what vouches for the TPM's key: the paravisor's report, and what its maker says about the hardware's word in it.
type hardware struct {
	report       *parsed
	leaf, issuer []byte // on SEV-SNP
	tdQuote      []byte // on TDX
	until        time.Time
}

// hardwareLife is for how long that is not asked for again: certificates change with the machine's firmware.
const hardwareLife = time.Hour

// silence is for how long a service is not asked again that has failed, where there is an earlier answer.
const silence = time.Minute

// errUnfit says that an answer of the host's service does not vouch for the paravisor's report.
var errUnfit = errors.New("the response is for another report")

// vouched returns what vouches for the TPM's key in a quote over reportData.
func (t *TEE) vouched(ctx context.Context, reportData [64]byte) (*hardware, error) {
	earlier := t.hardware
	var r *parsed
	var err error
	if t.config.BoundReport {
		if r, err = t.boundReport(ctx, attest.AzureUserData(reportData)); err != nil {
			return nil, err
		}
		earlier = earlier.withReport(r)
	}
	now := t.config.Clock()
	if earlier != nil && now.Before(earlier.until) {
		return earlier, nil
	}
	if r == nil {
		if r, err = t.report(); err != nil {
			return nil, err
		}
	}
	ctx = context.WithoutCancel(ctx) // the answer serves the next caller too
	h := &hardware{report: r, until: now.Add(hardwareLife)}
	if r.SNP != nil {
		h.leaf, h.issuer, err = t.certificates(ctx, r.SNP)
	} else {
		h.tdQuote, err = t.tdQuote(ctx, r)
	}
	switch {
	case err == nil:
	case earlier != nil: // it serves until the service answers well again
		h = new(*earlier)
		h.until = now.Add(silence)
	case errors.Is(err, errUnfit):
		return nil, &tsm.Fault{Need: NeedService, Err: err, Remedy: "Azure's instance metadata service returned an invalid response: try again later, or stop and start the VM to get another host"}
	default:
		return nil, &tsm.Fault{Need: NeedService, Err: err, Remedy: "Azure's instance metadata service does not respond: check that no firewall rule or route of this VM blocks 169.254.169.254"}
	}
	t.hardware = h
	return h, nil
}

// withReport returns h for a newer report, or nil if h does not vouch for that. A chip's certificate serves many reports, a TD quote one.
func (h *hardware) withReport(r *parsed) *hardware {
	if h == nil || r.SNP == nil || !r.SNP.SignedBy(h.leaf) {
		return nil
	}
	return &hardware{report: r, leaf: h.leaf, issuer: h.issuer, until: h.until}
}

// certificates returns the certificate of the key that signed the report, and that of its issuer.
func (t *TEE) certificates(ctx context.Context, r *snp.Report) (leaf, issuer []byte, err error) {
	var answer struct {
		Leaf  string `json:"vcekCert"`
		Chain string `json:"certificateChain"`
	}
	if err := t.ask(ctx, http.MethodGet, certificateURL, nil, &answer); err != nil {
		return nil, nil, err
	}
	first, _ := pem.Decode([]byte(answer.Leaf))
	second, _ := pem.Decode([]byte(answer.Chain)) // the intermediate comes first, then the root
	if first == nil || second == nil {
		return nil, nil, errors.New("the response has no certificates")
	}
	if !r.SignedBy(first.Bytes) || !issuedBy(first.Bytes, second.Bytes) { // hosts can keep the certificate of their earlier firmware
		return nil, nil, fmt.Errorf("%w: its certificates do not match the signing key", errUnfit)
	}
	return first.Bytes, second.Bytes, nil
}

// issuedBy reports whether the key of the second certificate signed the first.
func issuedBy(leaf, issuer []byte) bool {
	l, leafErr := x509.ParseCertificate(leaf)
	i, issuerErr := x509.ParseCertificate(issuer)
	return leafErr == nil && issuerErr == nil && i.CheckSignature(l.SignatureAlgorithm, l.RawTBSCertificate, l.Signature) == nil
}

// tdQuote has the paravisor's TDREPORT made into a quote.
func (t *TEE) tdQuote(ctx context.Context, r *parsed) ([]byte, error) {
	request, err := json.Marshal(map[string]string{"report": base64.RawURLEncoding.EncodeToString(r.TDReport)})
	if err != nil {
		return nil, err
	}
	var answer struct {
		Quote string `json:"quote"`
	}
	if err := t.ask(ctx, http.MethodPost, quoteURL, request, &answer); err != nil {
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
	case r.Vouched(q.ReportData()) != nil:
		return nil, fmt.Errorf("%w: its quote has different report data", errUnfit)
	}
	return raw, nil
}

// ask makes a request, and decodes the answer.
func (t *TEE) ask(ctx context.Context, method, url string, body []byte, into any) error {
	ctx, cancel := context.WithTimeout(ctx, serviceTime)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Metadata", "true")
	r.Header.Set("Content-Type", "application/json")
	answer, err := t.config.Services.RoundTrip(r) // and no redirects
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(answer.Body, maxAnswer+1))
	switch {
	case err != nil:
		return err
	case answer.StatusCode != http.StatusOK:
		return fmt.Errorf("%s answers %d: %.200q", url, answer.StatusCode, raw)
	case len(raw) > maxAnswer:
		return fmt.Errorf("%s returned more than %d bytes", url, maxAnswer)
	}
	return json.Unmarshal(raw, into)
}
