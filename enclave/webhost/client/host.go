package client

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/gateway"
)

// Host carries letters to an app and answers back. It is not trusted. Its errors are a *Problem where the other end says why.
type Host interface {
	// Attestation returns a document that covers a challenge.
	Attestation(ctx context.Context, challenge []byte) ([]byte, error)
	// Deliver and Poll carry a letter and return the answer as it arrives. They may return before the letter was read to its end.
	Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error)
	Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error)
}

// Problem is what the host says where there is no answer of the enclave. It proves nothing.
type Problem struct {
	Status int    `json:"status"`
	Code   string `json:"code"` // as webhost.Code
	Detail string `json:"detail"`

	RetryAfter time.Duration `json:"-"` // when the host says so
}

// Is matches ErrBusy if that is what the host says.
func (p *Problem) Is(target error) bool {
	return target == ErrBusy && (p.Code == "busy" || p.Code == "unavailable")
}

// Error implements error.
func (p *Problem) Error() string {
	return fmt.Sprintf("the host returned status %d, %.64s: %.256s", p.Status, p.Code, p.Detail)
}

// HTTP is the Host that package webhost serves.
type HTTP struct {
	// URL is where the app has mounted it, such as https://shop.example.org/enclave.
	URL string
	// Client is used if it is set. It must not have a timeout shorter than a minute, which polls take.
	Client *http.Client
}

// Attestation implements Host.
func (h *HTTP) Attestation(ctx context.Context, challenge []byte) ([]byte, error) {
	body, err := h.do(ctx, http.MethodGet, "attestation?challenge="+hex.EncodeToString(challenge), nil)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(io.LimitReader(body, attested.MaxDocument+1))
}

// Deliver implements Host.
func (h *HTTP) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	return h.do(ctx, http.MethodPost, "deliver", letter)
}

// Poll implements Host.
func (h *HTTP) Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	return h.do(ctx, http.MethodPost, "poll", letter)
}

func (h *HTTP) do(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	r, err := gateway.NewRequest(ctx, method, gateway.Join(h.URL, "/"+path), body)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if body != nil {
		r.Header.Set("Content-Type", "application/octet-stream")
	}
	response, err := gateway.Do(h.Client, r)
	if err != nil {
		return nil, err
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	return nil, readProblem(response)
}

// readProblem makes the most of whatever a server or a proxy says.
func readProblem(response *http.Response) *Problem {
	p := new(Problem)
	raw, err := io.ReadAll(io.LimitReader(response.Body, 16<<10))
	if err != nil || json.Unmarshal(raw, p) != nil || p.Code == "" {
		p = &Problem{Code: "unknown", Detail: cmp.Or(gateway.Explain(response), "the server is not an enclave app, or a gateway failed: check the URL")}
	}
	p.Status = response.StatusCode
	if seconds, err := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 16); err == nil {
		p.RetryAfter = time.Duration(seconds) * time.Second
	}
	return p
}

// passing reports whether an error of a Host may pass by itself.
func passing(err error) bool {
	for _, final := range []error{context.Canceled, context.DeadlineExceeded, ErrConfig, mail.ErrOpen, mail.ErrFormat, mail.ErrKey, errContents} {
		if errors.Is(err, final) {
			return false
		}
	}
	p, ok := errors.AsType[*Problem](err)
	return !ok || p.Status >= 500 || p.Status == http.StatusRequestTimeout || p.Status == http.StatusTooManyRequests
}
