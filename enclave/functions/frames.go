package functions

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/frames"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/httpserver"
)

// maxFrame is the size of the largest encrypted call with its code hash and function name. Frames carry calls on a connection
// that was upgraded from HTTP. A larger frame could be too large for the host that serves the project, if it is relayed there
// as a JSON document.
const maxFrame = mail.MaxSealed + 1<<10

var errNoFrames = &wire.Problem{
	Status: http.StatusBadRequest,
	Code:   wire.CodeBadRequest,
	Detail: "this request cannot be upgraded to " + frames.Protocol + "; send calls with POST",
}

// serveFrames upgrades a connection for the calls of one project.
func (s server) serveFrames(w http.ResponseWriter, r *http.Request) error {
	id, err := wire.ParseProjectID(r.PathValue("project"))
	if err != nil {
		return err
	}
	serve := func(ctx context.Context, u *httpserver.Upgraded) {
		// Share coroutine stacks only with the built-in Runner. Another Runner might lock this goroutine to its thread.
		if _, builtIn := s.host.cfg.Runner.(engineRunner); builtIn {
			var release func()
			ctx, release = s.host.stacks.Use(ctx)
			defer release()
		}
		frames.Serve(ctx, u, func(ctx context.Context, c *frames.Call) {
			if err := s.serveFrame(ctx, id, c); err != nil {
				s.writeError(c, err)
			}
		})
	}
	if !httpserver.Upgrade(w, r, frames.Protocol, serve) {
		return errNoFrames
	}
	return nil
}

func (s server) serveFrame(ctx context.Context, id wire.ProjectID, c *frames.Call) error {
	body, free, err := readPaced(c, c, c.Length, maxFrame, s.host.bodies)
	defer free()
	if err != nil {
		return err
	}
	r := &frameRequest{server: s, frame: c, project: id}
	r.code, r.function, r.sealed, err = frames.ParseCall(body)
	if err != nil {
		return err
	}
	c.Watch() // cancels ctx if the caller disconnects
	return s.dispatch(ctx, id, r)
}

// frameRequest is a request that has arrived in a frame.
type frameRequest struct {
	server
	frame    *frames.Call
	project  wire.ProjectID
	code     wire.CodeHash
	function string
	sealed   []byte
}

// tryRelay relays the call over HTTP, which hosts of every software release accept.
func (f *frameRequest) tryRelay(ctx context.Context, id wire.ProjectID) (bool, error) {
	if projectSite, _ := f.host.pool.SiteOf(id); !projectSite.Elsewhere(ctx, id) {
		return false, nil
	}
	// Reserve memory for the JSON document, as far as it exceeds the connection's own allowance (httpserver.Own). Twice the size
	// of the call leaves room for its Base64 encoding.
	extra := max(0, 2*int64(len(f.sealed))-httpserver.Own)
	if !f.host.bodies.Reserve(extra) {
		return false, errBodyBudget
	}
	defer f.host.bodies.Release(extra)

	body, err := json.Marshal(wire.CallDocument{CodeHash: f.code.String(), Request: f.sealed})
	if err != nil {
		return false, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, frames.Path(id)+"/"+f.function, nil)
	if err != nil {
		return false, err
	}
	return f.server.relayToOwner(f.frame, r, id, body)
}

func (f *frameRequest) run(ctx context.Context) ([]byte, error) {
	reply, _, err := f.callLocally(ctx, f.project, f.function, f.code, f.sealed)
	return reply, err
}

func (f *frameRequest) writeReply(reply []byte, deadline time.Time) error {
	_ = f.frame.SetWriteDeadline(deadline)
	f.frame.Reply(reply)
	return nil
}
