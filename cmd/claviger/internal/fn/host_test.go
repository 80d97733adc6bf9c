package fn

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// startingHost refuses requests with its code until it is ready, and then echoes their bodies.
type startingHost struct {
	readyAt  time.Time
	requests int
	code     client.Code
}

func (h *startingHost) RoundTrip(r *http.Request) (*http.Response, error) {
	h.requests++
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	if !time.Now().Before(h.readyAt) {
		return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(string(body)))}, nil
	}
	raw, err := json.Marshal(&client.Problem{Status: http.StatusServiceUnavailable, Code: h.code})
	return &http.Response{StatusCode: http.StatusServiceUnavailable, Header: http.Header{"Retry-After": {"5"}}, Body: io.NopCloser(strings.NewReader(string(raw)))}, err
}

// A command retries the whole request while the function host is starting. It does not retry other refusals.
func TestHostThatIsStarting(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		starts time.Duration
		code   client.Code
		want   string
		asked  int
	}{
		"open":            {0, client.CodeUnavailable, "request", 1},
		"starting":        {7 * time.Second, client.CodeUnavailable, "request", 15},
		"never there":     {time.Hour, client.CodeUnavailable, string(client.CodeUnavailable), 60},
		"another refusal": {7 * time.Second, client.CodeBusy, string(client.CodeBusy), 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := &startingHost{readyAt: time.Now().Add(tc.starts), code: tc.code}
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://fn.example:7401/v1/x", strings.NewReader("request"))
			if err != nil {
				t.Fatal(err)
			}
			resp, err := hostTransport{&connect.Flags{Streams: &cli.Streams{Err: io.Discard}, Timeout: 30*time.Second - startingPause/2}, h}.RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			if got, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(got), tc.want) || h.requests != tc.asked {
				t.Errorf("%s: %q after %d requests, %v; want %q after %d", name, got, h.requests, err, tc.want, tc.asked)
			}
		})
	}
}
