package functions

import (
	"net/http/httptest"
	"strings"
	"testing"
)

// HEAD works wherever GET does, and a 405 response lists the allowed methods.
func TestMethods(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	for _, tt := range []struct {
		method, path string
		status       int
		allow        string
	}{
		{"HEAD", "/v1/runtime", 200, ""},
		{"PUT", "/v1/runtime", 405, "GET, HEAD"},
		{"GET", "/v1/functions/" + strings.Repeat("0", 64) + "/f", 405, "POST"},
	} {
		rec := httptest.NewRecorder()
		w.host.Handler().ServeHTTP(rec, httptest.NewRequest(tt.method, tt.path, nil))
		if rec.Code != tt.status || rec.Header().Get("Allow") != tt.allow {
			t.Errorf("%s %s: status %d, Allow %q, want %d, %q", tt.method, tt.path, rec.Code, rec.Header().Get("Allow"), tt.status, tt.allow)
		}
	}
}
