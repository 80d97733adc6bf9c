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

// statusTime bounds what a status waits for: the database, where hosts share one.
const statusTime = 2 * time.Second

// Admin returns /status, /metrics and the probes of a Service that runs without [Run].
func (s *Service) Admin() http.Handler {
	f := newFrontend(nil, nil, s.log)
	f.open.Store(s)
	return httpserver.RefuseRebinding(f.withStatus(readiness.Admin(f.ready, s.registry, s.log)), "/healthz", "/readyz")
}

// withStatus adds GET /status to the admin listener. It answers with a [functions.Status]. Its parameter project may be repeated, and is what the
// ids of the wanted projects begin with.
func (f *frontend) withStatus(admin http.Handler) http.Handler {
	status := httpserver.InTurns(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			httpserver.Write(w, http.StatusMethodNotAllowed, "text/plain; charset=utf-8", []byte("method not allowed: use GET or HEAD\n"))
			return
		}
		s, err := f.status(r.Context(), r.URL.Query()["project"])
		var raw []byte
		if err == nil {
			raw, err = json.Marshal(s)
		}
		if err != nil {
			httpserver.Write(w, http.StatusBadRequest, "text/plain; charset=utf-8", []byte(err.Error()+"\n"))
			return
		}
		httpserver.Write(w, http.StatusOK, "application/json", append(raw, '\n'))
	}))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/status" {
			status.ServeHTTP(w, r)
			return
		}
		admin.ServeHTTP(w, r)
	})
}

func (f *frontend) status(ctx context.Context, projects []string) (*functions.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTime)
	defer cancel()
	s := &functions.Status{Now: time.Now().UTC(), Projects: []functions.ProjectStatus{}}
	if open := f.open.Load(); open != nil {
		var err error
		if s, err = open.host.Status(ctx, projects...); err != nil {
			return nil, err
		}
	}
	s.Release, s.Revision, s.Started = buildinfo.Release, buildinfo.Read().Revision, f.started.UTC().Truncate(time.Second)
	err := f.ready(ctx)
	if s.Ready = err == nil; s.Ready {
		return s, nil
	}
	s.Reason, s.Missing = strings.Join(strings.Fields(err.Error()), " "), "other"
	if l, ok := errors.AsType[*readiness.Lack](err); ok {
		s.Missing = l.Part
	}
	return s, nil
}
