package cluster

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestRecoveryTakesNothingFromAServerWithoutEvidence(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a := s.newMachine("a").bootDaemon()
	s.bootstrapCluster(a)
	a.Stop()

	const name, content = "data/roots-1-0123456789abcdef.wrapped", "no roots"
	mux := http.NewServeMux()
	for path, answer := range map[string]any{
		manageapi.StatusPath:        manageapi.Status{State: manageapi.Waiting, Claimed: true, Yours: true},
		manageapi.FilesPath + "{$}": []manageapi.Entry{{Name: name, Size: int64(len(content)), Modified: time.Now()}},
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(answer) })
	}
	mux.HandleFunc(manageapi.FilesPath+name, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, content) })
	listener, err := net.Listen("tcp", a.setupAddress())
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: mux}, TLS: &tls.Config{NextProtos: []string{"http/1.1"}}}
	server.StartTLS()
	defer server.Close()

	code, out := s.tryCluster(t.Context(), "recover run @production --on a --timeout 5s")
	if kept, _ := filepath.Glob(s.pathOf("production/a/" + name)); code == 0 || len(kept) > 0 {
		t.Errorf("recover run with a server without evidence: exit code %d and %d saved files, want a failure and none:\n%s", code, len(kept), out)
	}
}
