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

// hostTransport sends requests to a function host. It prints a notice when the response takes long, which may be due to
// the host or to the function. While the host reports that it is starting, hostTransport retries until the command's
// timeout.
type hostTransport struct {
	flags *connect.Flags
	next  http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (p hostTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	stopNotice := connect.Patiently(p.flags.Streams, "the answer of the function host at "+cli.Plain(r.URL.Host), p.flags.Timeout)
	defer stopNotice()
	timeout := time.After(p.flags.Timeout)
	for {
		resp, err := p.next.RoundTrip(r)
		if cli.IsConnectionRefused(err) {
			err = fmt.Errorf("%w; check whether the function host runs there, or specify another one with --host", err)
		}
		if err != nil {
			return resp, err
		}
		canResend := r.Body == nil || r.GetBody != nil
		if !isHostStarting(resp) || !canResend {
			return resp, nil
		}

		select {
		case <-r.Context().Done():
			return resp, nil
		case <-timeout:
			return resp, nil
		case <-time.After(startingPause):
		}

		r = r.Clone(r.Context())
		if r.GetBody != nil {
			r.Body, err = r.GetBody()
			if err != nil {
				return resp, nil
			}
		}
	}
}

// startingPause is the delay between two requests to a host that is starting.
const startingPause = time.Second / 2

// isHostStarting reports whether resp says that the host does not accept requests yet. If it reads the body, it
// replaces it with a copy, so that the caller can still read it.
func isHostStarting(resp *http.Response) bool {
	if resp.StatusCode != http.StatusServiceUnavailable || resp.Header.Get("Retry-After") == "" {
		return false
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	resp.Body = io.NopCloser(bytes.NewReader(raw))
	var problem client.Problem
	return err == nil && json.Unmarshal(raw, &problem) == nil && problem.Code == client.CodeUnavailable
}
