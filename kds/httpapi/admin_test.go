package httpapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

// The readiness probe, the metrics and the log report the same failure. The log gets a line only when the failing part changes.
func TestReadinessNamesWhatIsMissing(t *testing.T) {
	t.Parallel()
	var lines bytes.Buffer
	var now error
	h := Admin(func(context.Context) error { return now }, prometheus.NewRegistry(), slog.New(slog.NewTextHandler(&lines, nil)))
	get := func(path string) (int, string) {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		return w.Code, w.Body.String()
	}
	gone := errors.New("not ready: no leader is known")
	for _, c := range []struct {
		err        error
		says, part string
		logged     int
	}{
		{nil, "ready\n", "", 0},
		{&Lack{Part: PartQuorum, Err: gone}, "not ready: quorum: no leader is known\n", `claviger_missing{part="quorum"} 1`, 1},
		{&Lack{Part: PartQuorum, Err: errors.New("one\ntwo")}, "not ready: quorum: one two\n", `claviger_missing{part="quorum"} 1`, 1},
		{fmt.Errorf("as it is: %w", &Lack{Part: PartDisk, Err: gone}), "as it is: not ready: disk: no leader is known\n", `claviger_missing{part="disk"} 1`, 2},
		{errors.New("stopping"), "stopping\n", `claviger_missing{part="other"} 1`, 3},
		{nil, "ready\n", "", 4},
	} {
		now = c.err
		for range 2 {
			code, text := get("/readyz")
			if text != c.says || (code == http.StatusOK) != (c.err == nil) {
				t.Errorf("/readyz with %v: got %d %q, want %q, and status 200 only if ready", c.err, code, text, c.says)
			}
		}
		ready := "claviger_ready 1\n"
		if c.err != nil {
			ready = "claviger_ready 0\n"
		}
		if _, metrics := get("/metrics"); !strings.Contains(metrics, ready) || !strings.Contains(metrics, c.part) || strings.Count(metrics, "claviger_missing{") != 11 || !strings.Contains(metrics, "claviger_build_info{") {
			t.Errorf("/metrics with %v: got %s, want %q, %q, 11 parts and the build info", c.err, metrics, ready, c.part)
		}
		if n := strings.Count(lines.String(), "\n"); n != c.logged {
			t.Errorf("%v: got %d log lines, want %d: %s", c.err, n, c.logged, &lines)
		}
	}
	if !errors.Is(&Lack{Part: PartQuorum, Err: gone}, gone) {
		t.Error("Lack does not unwrap to its cause")
	}
}
