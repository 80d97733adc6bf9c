//go:build linux

package packages

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// inEachPackage runs a test for Python and for Node, on one site.
func inEachPackage(t *testing.T, test func(t *testing.T, s *site, language string)) {
	t.Parallel()
	s := startSite(t)
	for _, language := range packageLanguages {
		t.Run(language, func(t *testing.T) { test(t, &site{t: t, env: s.env}, language) })
	}
}

func TestBadArguments(t *testing.T) {
	testtier.Long(t)
	inEachPackage(t, func(t *testing.T, s *site, language string) {
		d := s.startDriver(t, language)
		for _, name := range []string{"", "a/b", "Orders", "orders\n"} {
			d.wantCode("bad_request", "open", name)
		}
		d.wantCode("TypeError", "seal-number")
		d.wantCode("too_large", "sign", "receipts", strings.Repeat("x", 1<<20))
		d.wantCode("too_large", "seal", "", strings.Repeat("x", 100<<10))
		d.wantCode("store", "append", "a", filepath.Join(t.TempDir(), "no-folder", "state"), "a")
		d.wantCode("store", "read", "a", t.TempDir())
		d.want("", "abandon-streams", "65") // the agent has 64 places
	})
}

// Neither language checks the type of a Store's result. The first store has stored its blob, and the second has not.
func TestStoreMustReturnABoolean(t *testing.T) {
	testtier.Long(t)
	inEachPackage(t, func(t *testing.T, s *site, language string) {
		d := s.startDriver(t, language)
		path := filepath.Join(t.TempDir(), "state")
		for _, call := range []string{"append-forgetting-return", "append-returning-object"} {
			d.wantCode("TypeError", call, language, path)
			d.want("a", "read", language, path)
		}
	})
}

func TestMissingAgent(t *testing.T) {
	testtier.Long(t)
	inEachPackage(t, func(t *testing.T, s *site, language string) {
		for address, advice := range map[string]string{
			"":                             "claviger agent -- PROGRAM",
			"127.0.0.1":                    "http://HOST:PORT",
			"http://" + harness.Address(t): "no answer from the agent",
		} {
			if detail := s.with("CLAVIGER_AGENT="+address).startDriver(t, language).wantCode("unavailable", "ready"); !strings.Contains(detail, advice) {
				t.Errorf("at %q, the error is %q, want %q in it", address, detail, advice)
			}
		}
		s.with("CLAVIGER_AGENT_TOKEN=wrong").startDriver(t, language).wantCode("unauthorized", "ready")
	})
}

// The request's body chooses how the server misbehaves.
func TestSlowOrBrokenAnswer(t *testing.T) {
	testtier.Long(t)
	inEachPackage(t, func(t *testing.T, s *site, language string) {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fault, _ := io.ReadAll(r.Body)
			switch string(fault) {
			case "silent":
				<-r.Context().Done()
			case "cut":
				w.Header().Set("Content-Length", "100")
				_, _ = io.WriteString(w, "a part")
			case "redirect":
				http.Redirect(w, r, "/elsewhere", http.StatusFound)
			default:
				_, _ = w.Write(fault)
			}
		}))
		t.Cleanup(server.Close)
		d := s.with("CLAVIGER_AGENT="+server.URL, "DRIVER_TIMEOUT_MS=2000").startDriver(t, language)
		for _, fault := range []string{"silent", "cut", "redirect"} {
			d.wantCode("unavailable", "seal", fault, "")
			d.want("its own answer", "seal", "its own answer", "")
		}
	})
}

func TestProxyIsNotUsed(t *testing.T) {
	testtier.Long(t)
	inEachPackage(t, func(t *testing.T, s *site, language string) {
		var requests atomic.Int32
		proxy := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
		t.Cleanup(proxy.Close)
		s = s.with("http_proxy="+proxy.URL, "HTTP_PROXY="+proxy.URL, "all_proxy="+proxy.URL, "no_proxy=", "NO_PROXY=", "NODE_USE_ENV_PROXY=1")
		d := s.startDriver(t, language)
		d.want("data", "unseal", d.call("seal", "data", ""), "")
		if requests.Load() > 0 {
			t.Error("the proxy has received a request")
		}
	})
}

// This agent listens at a Unix socket, and keeps its token across restarts.
func TestAgentRestarts(t *testing.T) {
	testtier.Long(t)
	inEachPackage(t, func(t *testing.T, s *site, language string) {
		dir := t.TempDir()
		s = s.with("CLAVIGER_AGENT=unix://"+dir+"/socket", "TOKEN_FILE="+dir+"/token")
		var agent *processtest.Process
		restart := func() {
			if agent != nil {
				agent.Kill()
			}
			agent = harness.Start(t, "agent", s.command(
				`exec claviger agent --machine m2 --image test --policy dev/test --listen "$CLAVIGER_AGENT" --token-file "$TOKEN_FILE"`))
			harness.Await(t, agent, "ready")
		}
		restart()
		d := s.with("CLAVIGER_AGENT_TOKEN="+string(must(os.ReadFile(dir+"/token"))(t))).startDriver(t, language)
		path := dir + "/state"
		d.onceAt("replaced", restart)
		d.want("a", "append", language, path, "a")
		d.onceAt("replaced", agent.Kill)
		d.wantCode("unavailable", "append", language, path, "b")
		restart()
		d.want("abc", "append", language, path, "c")
	})
}

func TestNoUpdateWithoutFlock(t *testing.T) {
	testtier.Long(t)
	inEachPackage(t, func(t *testing.T, s *site, language string) {
		dir := t.TempDir()
		writeFile(t, dir+"/sitecustomize.py", "import sys\nsys.modules['fcntl'] = None\n") // as on Windows
		d := s.with("PATH="+dir, "PYTHONPATH="+dir+":"+s.getenv("PYTHONPATH")).startDriver(t, language)
		if detail := d.wantCode("store", "append", language, dir+"/state", "a"); !strings.Contains(detail, "lock") {
			t.Errorf("the error does not name the lock: %s", detail)
		}
		d.want("", "read", language, dir+"/state")
	})
}
