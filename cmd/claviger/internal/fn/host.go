package fn

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// patientHost carries requests to a function host, and tells people when a command waits for its answer: the host may be slow, or the
// function. A host that is starting is asked again.
type patientHost struct {
	f    *connect.Flags
	next http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (p patientHost) RoundTrip(r *http.Request) (*http.Response, error) {
	defer connect.Patiently(p.f.Streams, "the answer of the function host at "+cli.Plain(r.URL.Host), p.f.Timeout)()
	over := time.After(p.f.Timeout)
	for {
		resp, err := p.next.RoundTrip(r)
		if cli.IsConnectionRefused(err) {
			err = fmt.Errorf("%w; check whether the function host runs there, or specify another one with --host", err)
		}
		if err != nil || !starting(resp) || (r.Body != nil && r.GetBody == nil) {
			return resp, err
		}
		select {
		case <-r.Context().Done():
			return resp, nil
		case <-over:
			return resp, nil
		case <-time.After(startingPause):
		}
		if r = r.Clone(r.Context()); r.GetBody != nil {
			if r.Body, err = r.GetBody(); err != nil {
				return resp, nil
			}
		}
	}
}

// startingPause is the time between two questions to a host that is starting.
const startingPause = time.Second / 2

// starting reports whether a host has answered that it takes no requests yet. The answer can be read again.
func starting(resp *http.Response) bool {
	if resp.StatusCode != http.StatusServiceUnavailable || resp.Header.Get("Retry-After") == "" {
		return false
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	resp.Body = io.NopCloser(bytes.NewReader(raw))
	var problem client.Problem
	return err == nil && json.Unmarshal(raw, &problem) == nil && problem.Code == client.CodeUnavailable
}
