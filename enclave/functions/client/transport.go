package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/frames"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/revision"
)

// runtimeSays is the host's description of its runtime. A false session makes the runtime refuse. A false revision does too, or makes the
// client go without later features.
type runtimeSays struct {
	session  Session
	revision uint64
	first    bool // the runtime itself says that it is of the first release
}

// currentRuntime returns the session and revision to seal requests for. It asks the host if it has none, or if again is set.
func (c *Client) currentRuntime(ctx context.Context, again bool) (runtimeSays, error) {
	known := c.known()
	if runtime, ok := c.keptRuntime(); ok && !again {
		return runtime, nil
	}
	if err := known.takeTurn(ctx); err != nil {
		return runtimeSays{}, fmt.Errorf("functions: waiting for a session of %s: %w", redact.URL(c.Endpoint), err)
	}
	defer func() { <-known.asking }()
	if runtime, ok := c.keptRuntime(); ok && !again { // another caller has asked meanwhile
		return runtime, nil
	}
	asked := time.Now()
	var doc wire.RuntimeDocument
	members := map[string]*string{"constraint": &doc.Constraint, "public_key": &doc.PublicKey, "session": &doc.Session}
	says, err := c.do(ctx, http.MethodGet, c.runtimePath(), nil, members)
	if err != nil {
		return runtimeSays{}, err
	}
	// Told early and clearly instead of by a request that does not open.
	if doc.Constraint != c.Target.Runtime {
		return runtimeSays{}, fmt.Errorf("%w: %s runs %q, the pinned runtime is %q", ErrWrongRuntime, redact.URL(c.Endpoint), doc.Constraint, c.Target.Runtime)
	}
	raw, err := wire.ParseBase64("session", doc.Session)
	if err != nil || len(raw) != wire.IDSize {
		return runtimeSays{}, fmt.Errorf("%w: the session", ErrFormat)
	}
	known.mu.Lock()
	defer known.mu.Unlock()
	known.runtime, known.asked = &runtimeSays{session: Session(raw), revision: says}, asked
	return *known.runtime, nil
}

// takeTurn waits while another caller asks for a session. The host decides how long that takes, so a mutex would not do.
func (k *knowledge) takeTurn(ctx context.Context) error {
	select {
	case k.asking <- struct{}{}:
		return nil
	default: // only a caller that has to wait gives up here
	}
	select {
	case k.asking <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keptRuntime returns the host's last answer, if calls can still rely on it.
func (c *Client) keptRuntime() (runtimeSays, bool) {
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.runtime == nil || (c.Once && time.Since(known.asked) > wire.AskAgain) {
		return runtimeSays{}, false
	}
	return *known.runtime, true
}

// runtimePath names the project, so that a site can hand out a session of the host that serves it. It also names the newest known
// version of the key, in case the host has not noticed a rotation. Older hosts ignore both.
func (c *Client) runtimePath() string {
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	query := url.Values{}
	if c.Target.Project != (ProjectID{}) {
		query.Set(wire.ProjectParameter, c.Target.Project.String())
	}
	if version := c.knownKey().version; version > 1 {
		query.Set(wire.VersionParameter, strconv.FormatUint(version, 10))
	}
	return (&url.URL{Path: "/v1/runtime", RawQuery: query.Encode()}).String()
}

// forget has the next call ask for another session.
func (c *Client) forget(runtime runtimeSays) {
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.runtime != nil && known.runtime.session == runtime.session {
		known.runtime = nil
	}
}

// exchange sends one sealed request and opens its reply. seal returns the HTTP body for a key of the runtime. All calls, orders and
// deployments go through here, so each error says whether the request has left the client.
func (c *Client) exchange(ctx context.Context, path string, seal func(key []byte) (any, *mail.ReplyOpener, error)) (*wire.ReplyMessage, error) {
	return c.exchangeBy(ctx, func(ctx context.Context, doc any) ([]byte, error) { return c.post(ctx, path, doc) }, seal)
}

// sender delivers the body of a request, and returns the sealed reply.
type sender func(ctx context.Context, doc any) ([]byte, error)

// callSender sends a call in a frame if a connection is ready, and else over HTTP.
func (c *Client) callSender(to *Target, function string) sender {
	return func(ctx context.Context, doc any) ([]byte, error) {
		route := frames.RouteTo(c.HTTP, c.Endpoint, to.Project)
		reply, err := route.Call(ctx, c.HTTP, to.Code, function, doc.(wire.CallDocument).Request)
		if err != frames.ErrNotTaken {
			return reply, err
		}
		if reply, err = c.post(ctx, to.callPath(function), doc); err == nil {
			route.Grow()
		}
		return reply, err
	}
}

func (c *Client) exchangeBy(ctx context.Context, send sender, seal func(key []byte) (any, *mail.ReplyOpener, error)) (answer *wire.ReplyMessage, err error) {
	sent := false
	err = c.withKey(ctx, func(key []byte) error {
		doc, opener, err := seal(key)
		if err != nil {
			return err
		}
		sent = true
		reply, err := send(ctx, doc)
		if err == nil {
			answer, err = wire.OpenReply(opener, reply)
		}
		return err
	})
	switch {
	case err == nil:
		return answer, nil
	case sent:
		return nil, wire.MayHaveRun(err)
	}
	return nil, wire.NotSent(err)
}

func (c *Client) post(ctx context.Context, path string, doc any) ([]byte, error) {
	raw, err := json.Marshal(doc)
	if err != nil {
		return nil, fmt.Errorf("functions: encoding the request: %w", err)
	}
	var reply string
	if _, err := c.do(ctx, http.MethodPost, path, raw, map[string]*string{"reply": &reply}); err != nil {
		return nil, err
	}
	return wire.ParseBase64("reply", reply)
}

// do exchanges one document, and returns the revision that the host says. A refusal
// in the clear is a Problem.
func (c *Client) do(ctx context.Context, method, path string, body []byte, members map[string]*string) (says uint64, err error) {
	if c.Endpoint == "" {
		return 0, fmt.Errorf("%w: set Endpoint", ErrConfig)
	}
	req, err := gateway.NewRequest(ctx, method, gateway.Join(c.Endpoint, path), bytes.NewReader(body))
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	req.Header.Set(revision.Header, strconv.Itoa(wire.Speaks))
	resp, err := gateway.Do(c.HTTP, req)
	if err != nil {
		return 0, fmt.Errorf("functions: asking %s: %w", redact.URL(c.Endpoint), err)
	}
	defer resp.Body.Close()
	var raw bytes.Buffer
	raw.Grow(int(max(0, min(resp.ContentLength, 64<<10))) + bytes.MinRead) // ReadFrom wants this much room to find the end
	if _, err := raw.ReadFrom(io.LimitReader(resp.Body, wire.MaxDocument+1)); err != nil {
		return 0, fmt.Errorf("functions: reading the response of %s: %w", redact.URL(c.Endpoint), err)
	}
	if resp.StatusCode != http.StatusOK {
		err := wire.ParseProblem(resp.StatusCode, raw.Bytes())
		if p, ok := errors.AsType[*Problem](err); ok && p.Code == wire.CodeUnknown {
			p.Detail = cmp.Or(gateway.Explain(resp), p.Detail)
		}
		return 0, err
	}
	if says, err = revision.Parse(resp.Header.Values(revision.Header)); err != nil {
		return 0, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	if err = wire.ParseDocument(raw.Bytes(), members, true); err != nil && gateway.Explain(resp) != "" {
		err = fmt.Errorf("%w: %s", ErrFormat, gateway.Explain(resp))
	}
	return says, err
}
