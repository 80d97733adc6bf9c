package httpapi

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// fixedReplyService answers with a full reply.
type fixedReplyService struct{ Service }

func (fixedReplyService) Release(_ context.Context, _ api.Evidence, req api.KeyRequest) (api.KeyReply, error) {
	return api.KeyReply{Key: make([]byte, 32), Purpose: req.Purpose, Constraint: req.Constraint, Name: req.Name, Realm: "hw", Epoch: 1,
		Version: api.Version{Generation: 1, Counter: 1}, Receipt: api.Receipt{Record: make([]byte, 300)}}, nil
}

// discard is a writer that costs nothing.
type discard struct{ header http.Header }

func (d discard) Header() http.Header         { return d.header }
func (d discard) Write(b []byte) (int, error) { return len(b), nil }
func (d discard) WriteHeader(int)             {}

// BenchmarkRelease is what the API costs around a release: routing, JSON, headers and metrics, without connection and service.
func BenchmarkRelease(b *testing.B) {
	h, err := New(Config{Service: fixedReplyService{}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	r := httptest.NewRequest("POST", "/v1/keys", nil)
	r = r.WithContext(ratls.NewContext(r.Context(), attested))
	r.Header.Set(api.RevisionHeader, ownRevision)
	b.ReportAllocs()
	for b.Loop() {
		again := *r
		again.Body = io.NopCloser(strings.NewReader(keyBody))
		again.ContentLength = int64(len(keyBody))
		h.ServeHTTP(discard{http.Header{}}, &again)
	}
}
