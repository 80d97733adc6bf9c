package fnd

import (
	"bytes"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A host that cannot create files keeps serving, and logs that backups are unavailable.
func TestHostWithoutBackups(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	f := newFrontend([]string{"kds.example:7443"}, nil, slog.New(slog.NewTextHandler(&log, nil)))
	f.enableBackups(filepath.Join(t.TempDir(), "missing"), &net.TCPAddr{Port: 1}, api.ID{1})
	w := httptest.NewRecorder()
	f.withBackups(http.RedirectHandler("/", http.StatusFound)).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/backup", nil))
	if w.Code != http.StatusFound || !strings.Contains(log.String(), "claviger backup create") {
		t.Errorf("status %d: %s; want 302 from the next handler, and a warning about backups", w.Code, &log)
	}
}
