package app

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestAppRoutesDoNotConflictWithTheSDK(t *testing.T) {
	serve := func(pattern, answer string) *http.ServeMux {
		mux := http.NewServeMux()
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, answer+r.PathValue("id")) })
		return mux
	}
	for _, c := range []struct{ pattern, path, want string }{
		{"GET /", "/", "app"}, {"POST /", "/enclave/readyz", "sdk"}, {"/", "/a", "app"}, {"GET /{id...}", "/a/b", "appa/b"}, {"/{id}/{b}", "/7/b", "app7"},
		{"example.com/", "/", "app"}, {"GET /enclave/mine", "/enclave/mine", "app"}, {"/{id}", "/enclave", "appenclave"},
	} {
		handler := combineRoutes(serve("/enclave/", "sdk"), serve(c.pattern, "app"))
		for path, want := range map[string]string{c.path: c.want, "/enclave/attestation": "sdk"} {
			got := httptest.NewRecorder()
			handler.ServeHTTP(got, httptest.NewRequest(http.MethodGet, path, nil))
			if got.Body.String() != want {
				t.Errorf("with the route %q, %s answers %q, want %q", c.pattern, path, got.Body, want)
			}
		}
	}
}
