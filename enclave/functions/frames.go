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

// maxFrame is the largest sealed call with its names. A larger frame could be relayed as a document that its owner does not read.
const maxFrame = mail.MaxSealed + 1<<10

var errNoFrames = &wire.Problem{Status: http.StatusBadRequest, Code: wire.CodeBadRequest, Detail: "this request cannot be upgraded to " + frames.Protocol + "; send calls with POST"}

// serveFrames upgrades a connection for the calls of one project.
func (s server) serveFrames(w http.ResponseWriter, r *http.Request) error {
	id, err := wire.ParseProjectID(r.PathValue("project"))
	if err != nil {
		return err
	}
	serve := func(ctx context.Context, u *httpserver.Upgraded) {
		if _, ours := s.host.cfg.Runner.(engineRunner); ours { // another Runner might lock this goroutine to its thread
			var leave func()
			ctx, leave = s.host.stacks.Use(ctx)
			defer leave()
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
	r := &frameRequest{server: s, answer: c, project: id}
	if r.code, r.function, r.sealed, err = frames.ParseCall(body); err != nil {
		return err
	}
	c.Watch()
	return s.dispatch(ctx, id, r)
}

// frameRequest is a call in a frame.
type frameRequest struct {
	server
	answer   *frames.Call
	project  wire.ProjectID
	code     wire.CodeHash
	function string
	sealed   []byte
}

// relay sends the call over HTTP, which owners of every release take.
func (f *frameRequest) relay(ctx context.Context, id wire.ProjectID) (bool, error) {
	if at, _ := f.host.pool.SiteOf(id); !at.Elsewhere(ctx, id) {
		return false, nil
	}
	beyond := max(0, 2*int64(len(f.sealed))-httpserver.Own) // for the document
	if !f.host.bodies.Reserve(beyond) {
		return false, errBodies
	}
	defer f.host.bodies.Release(beyond)
	body, err := json.Marshal(wire.CallDocument{CodeHash: f.code.String(), Request: f.sealed})
	if err != nil {
		return false, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, frames.Path(id)+"/"+f.function, nil)
	if err != nil {
		return false, err
	}
	return f.server.relay(f.answer, r, id, body)
}

func (f *frameRequest) run(ctx context.Context) ([]byte, error) {
	reply, _, err := f.call(ctx, f.project, f.function, f.code, f.sealed)
	return reply, err
}

func (f *frameRequest) writeReply(reply []byte, deadline time.Time) error {
	_ = f.answer.SetWriteDeadline(deadline)
	f.answer.Reply(reply)
	return nil
}
