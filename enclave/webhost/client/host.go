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

// Host transports letters (encrypted messages) to an app, and returns the app's responses. It is not trusted. If the server gives a reason
// for a failure, the error is a *Problem.
type Host interface {
	// Attestation returns an attestation document that covers a challenge.
	Attestation(ctx context.Context, challenge []byte) ([]byte, error)
	// Deliver and Poll send a letter, and return the response as a stream. They may return before they have read the whole letter.
	Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error)
	Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error)
}

// Problem is the host's error response when there is no response from the enclave. It is not authenticated, and proves nothing.
type Problem struct {
	Status int    `json:"status"`
	Code   string `json:"code"` // see webhost.Code
	Detail string `json:"detail"`

	RetryAfter time.Duration `json:"-"` // zero unless the host has sent Retry-After
}

// Is matches ErrBusy if the host reports that the app is busy or unavailable.
func (p *Problem) Is(target error) bool {
	return target == ErrBusy && (p.Code == "busy" || p.Code == "unavailable")
}

// Error implements error.
func (p *Problem) Error() string {
	return fmt.Sprintf("the host returned status %d, %.64s: %.256s", p.Status, p.Code, p.Detail)
}

// HTTP is the Host for a server of package webhost.
type HTTP struct {
	// URL is where the app has mounted the server, such as https://shop.example.org/enclave.
	URL string
	// Client is optional. It must not have a timeout shorter than a minute, because polls can take that long.
	Client *http.Client
}

// Attestation implements Host.
func (h *HTTP) Attestation(ctx context.Context, challenge []byte) ([]byte, error) {
	body, err := h.doRequest(ctx, http.MethodGet, "attestation?challenge="+hex.EncodeToString(challenge), nil)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(io.LimitReader(body, attested.MaxDocument+1))
}

// Deliver implements Host.
func (h *HTTP) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	return h.doRequest(ctx, http.MethodPost, "deliver", letter)
}

// Poll implements Host.
func (h *HTTP) Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	return h.doRequest(ctx, http.MethodPost, "poll", letter)
}

func (h *HTTP) doRequest(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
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

// maxProblemBytes limits the size of an error response.
const maxProblemBytes = 16 << 10

// readProblem converts an error response into a Problem, even if it comes from a proxy or an unrelated server.
func readProblem(response *http.Response) *Problem {
	p := new(Problem)
	raw, err := io.ReadAll(io.LimitReader(response.Body, maxProblemBytes))
	if err != nil || json.Unmarshal(raw, p) != nil || p.Code == "" {
		detail := cmp.Or(gateway.Explain(response), "the server is not an enclave app, or a gateway failed: check the URL")
		p = &Problem{Code: "unknown", Detail: detail}
	}
	p.Status = response.StatusCode
	if seconds, err := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 16); err == nil {
		p.RetryAfter = time.Duration(seconds) * time.Second
	}
	return p
}

// isTemporary reports whether a request to a Host may succeed when it is retried.
func isTemporary(err error) bool {
	permanent := []error{
		context.Canceled,
		context.DeadlineExceeded,
		ErrConfig,
		mail.ErrOpen,
		mail.ErrFormat,
		mail.ErrKey,
		errNotRepeatable,
	}
	for _, target := range permanent {
		if errors.Is(err, target) {
			return false
		}
	}
	p, ok := errors.AsType[*Problem](err)
	if !ok {
		return true // for example, a network error
	}
	return p.Status >= http.StatusInternalServerError || p.Status == http.StatusRequestTimeout || p.Status == http.StatusTooManyRequests
}
