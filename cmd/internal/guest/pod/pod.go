// Package pod gets evidence for a Confidential Containers pod. A container has no access to the TEE's device, so it asks the attestation
// agent of its guest, through the REST API of guest-components 0.21 or later.
//
// Unlike other implementations of [enclave.TEE], this one cannot tell whether the evidence is its own. A TDX quote passes through the host,
// and the agent does not compare it with the processor's report. Callers must therefore request keys only under a policy, and must never
// derive a constraint from this evidence.
package pod

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/snpguest"
)

const (
	agentAddress = "127.0.0.1:8006"
	agentTimeout = time.Minute
	maxResponse  = 8 << 20 // bytes; TDX evidence includes the event log

	enableAPI    = "add agent.guest_components_rest_api=all to the guest's kernel parameters"
	checkVersion = "check that the guest has guest-components 0.21 or later"
)

// TEE is the guest of this pod. It is safe for concurrent use.
type TEE struct {
	Hardware     enclave.Kind      // TDX or SNP
	Certificates snpguest.Config   // supplies the AMD certificates that the host omits
	Transport    http.RoundTripper // nil connects directly, whatever proxy the environment names
}

// Kind implements enclave.TEE.
func (t *TEE) Kind() enclave.Kind { return t.Hardware }

// SealingKey implements enclave.TEE. Pods have no sealing key.
func (*TEE) SealingKey(context.Context, string) (secret.Key, error) {
	return secret.Key{}, enclave.ErrUnsupported
}

// Quote returns evidence over reportData. It may be the evidence of another guest: see the package documentation.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	body, err := t.requestEvidence(ctx, reportData)
	if err != nil {
		return nil, err
	}
	evidence, err := t.convertEvidence(ctx, body)
	if err != nil {
		return nil, err
	}
	q, err := attest.ParseEvidence(evidence)
	switch {
	case err != nil:
		return nil, t.malformedError(err)
	case t.Hardware == enclave.TDX && q.TDX() == nil:
		return nil, t.malformedError(fmt.Errorf("it is %s evidence", q.TEE()))
	case q.ReportData() != reportData:
		return nil, errors.New("the attestation agent returned evidence with other report data than requested, so the host may have replayed a quote; " +
			checkVersion + ", or move the pod to another node")
	}
	return evidence, nil
}

// requestEvidence returns the agent's JSON response with evidence over reportData.
func (t *TEE) requestEvidence(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	query := "/aa/evidence?encoding=base64&runtime_data=" + base64.RawURLEncoding.EncodeToString(reportData[:])
	status, body, err := t.httpGet(ctx, query)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, fmt.Errorf("the attestation agent did not respond in time: %w; check the node's quote generation service (TDX) or its rate limit for reports (SEV-SNP)", ctx.Err())
	case err != nil:
		return nil, fmt.Errorf("cannot reach the attestation agent: %w; use a Confidential Containers runtime class, and %s", err, enableAPI)
	case status == http.StatusNotFound:
		return nil, errors.New("the attestation agent's evidence API is disabled; " + enableAPI)
	case status != http.StatusOK:
		return nil, fmt.Errorf("the attestation agent failed with HTTP status %d: %.200q; %s, and that the node can generate quotes", status, body, checkVersion)
	case len(body) > maxResponse:
		return nil, t.malformedError(fmt.Errorf("it is larger than %d bytes", maxResponse))
	}
	return body, nil
}

// httpGet sends one request to the agent, and does not follow redirects.
func (t *TEE) httpGet(ctx context.Context, path string) (status int, body []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+agentAddress+path, nil)
	if err != nil {
		return 0, nil, err
	}
	transport := t.Transport
	if transport == nil {
		transport = &http.Transport{DisableKeepAlives: true}
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(io.LimitReader(response.Body, maxResponse+1))
	return response.StatusCode, body, err
}

// convertEvidence turns the agent's JSON into the evidence that the cluster verifies.
func (t *TEE) convertEvidence(ctx context.Context, body []byte) ([]byte, error) {
	var response struct {
		Quote        []byte           `json:"quote"`
		Report       *snpReport       `json:"attestation_report"`
		Certificates []snpCertificate `json:"cert_chain"`
	}
	if err := json.Unmarshal(body, &response); err != nil {
		return nil, t.malformedError(err)
	}
	switch {
	case t.Hardware == enclave.TDX && response.Quote != nil:
		return attest.Unpadded(response.Quote), nil
	case t.Hardware == enclave.SNP && response.Report != nil:
		return t.convertSNP(ctx, response.Report, response.Certificates)
	}
	return nil, t.malformedError(fmt.Errorf("it begins with %.40q", body))
}

func (t *TEE) malformedError(cause error) error {
	return fmt.Errorf("the attestation agent's response is not valid %s evidence: %w; make --pod match the runtime class, and %s", t.Hardware, cause, checkVersion)
}
