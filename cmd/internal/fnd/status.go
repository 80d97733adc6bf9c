package fnd

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/buildinfo"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/readiness"
)

// statusTimeout bounds how long a status request waits for the database, if hosts share one.
const statusTimeout = 2 * time.Second

// Admin returns the handler for /status, /metrics and the health probes of a Service that runs without [Run].
func (s *Service) Admin() http.Handler {
	f := newFrontend(nil, nil, s.log)
	f.service.Store(s)
	return httpserver.RefuseRebinding(f.withStatus(readiness.Admin(f.checkReady, s.registry, s.log)), "/healthz", "/readyz")
}

// withStatus adds GET /status to the admin handler.
func (f *frontend) withStatus(admin http.Handler) http.Handler {
	status := httpserver.InTurns(http.HandlerFunc(f.serveStatus)) // limits how many status requests run at once
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/status" {
			status.ServeHTTP(w, r)
			return
		}
		admin.ServeHTTP(w, r)
	})
}

// serveStatus answers with a [functions.Status]. The query parameter "project" selects projects by a prefix of their id, and
// may be repeated.
func (f *frontend) serveStatus(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		httpserver.Write(w, http.StatusMethodNotAllowed, "text/plain; charset=utf-8", []byte("method not allowed: use GET or HEAD\n"))
		return
	}
	refuse := func(err error) {
		httpserver.Write(w, http.StatusBadRequest, "text/plain; charset=utf-8", []byte(err.Error()+"\n"))
	}
	s, err := f.collectStatus(r.Context(), r.URL.Query()["project"])
	if err != nil {
		refuse(err)
		return
	}
	raw, err := json.Marshal(s)
	if err != nil {
		refuse(err)
		return
	}
	httpserver.Write(w, http.StatusOK, "application/json", append(raw, '\n'))
}

func (f *frontend) collectStatus(ctx context.Context, projects []string) (*functions.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	s := &functions.Status{Now: time.Now().UTC(), Projects: []functions.ProjectStatus{}}
	if service := f.service.Load(); service != nil {
		var err error
		s, err = service.host.Status(ctx, projects...)
		if err != nil {
			return nil, err
		}
	}
	s.Release = buildinfo.Release
	s.Revision = buildinfo.Read().Revision
	s.Started = f.started.UTC().Truncate(time.Second)

	err := f.checkReady(ctx)
	s.Ready = err == nil
	if s.Ready {
		return s, nil
	}
	s.Reason = strings.Join(strings.Fields(err.Error()), " ") // on one line
	s.Missing = "other"
	if l, ok := errors.AsType[*readiness.Lack](err); ok { // a readiness failure that names the component at fault
		s.Missing = l.Part
	}
	return s, nil
}
