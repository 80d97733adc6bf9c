package cluster

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// openPage opens the console's page with fixed answers, given the JSON of the nodes' health and of the weaknesses. The page's timers
// run ten times as fast. Once hangs is set, no request gets an answer.
func openPage(t *testing.T, health, weaknesses string) (_ *browsertest.Browser, hangs *atomic.Bool) {
	shelltest.NeedPrograms(t, "chromium")
	answers := map[string]string{
		"/data/cluster": `{"name": "test", "operators": [], "health": ` + health +
			`, "cluster": {"verdict": {}, "cluster_id": "00", "log_size": 0, "members": [], "node_policy": []}}`,
		"/data/functions": `{"hosts": [], "projects": [], "refusals": []}`,
		"/data/policies":  `{"teams": []}`,
		"/data/waits":     `{"waits": [], "weaknesses": ` + weaknesses + `}`,
	}
	hangs = new(atomic.Bool)
	files := http.FileServer(http.Dir("../../cmd/claviger/internal/console/console"))
	page := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case hangs.Load():
			<-t.Context().Done()
		case r.Header.Get("Authorization") == "":
			files.ServeHTTP(w, r)
		case answers[r.URL.Path] == "":
			_, _ = io.WriteString(w, `{"problem": "not part of this test"}`)
		default:
			_, _ = io.WriteString(w, answers[r.URL.Path])
		}
	}))
	t.Cleanup(page.Close)
	b, err := browsertest.Open(t.Context(), t)
	if err == nil {
		err = b.Call("Page.enable", map[string]any{}, nil)
	}
	if err == nil {
		const faster = `const later = setTimeout; window.setTimeout = (f, ms) => later(f, ms >= 1000 ? ms / 10 : ms)`
		err = b.Call("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": faster}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.Visit(t, page.URL+"/#secret", "document.body?.dataset.ready")
	return b, hangs
}

// A suspended command, or a broken SSH tunnel to it, neither answers nor closes its connections.
func TestConsoleSummaryExpiresWhileTheCommandHangs(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, c := range []struct{ weaknesses, before, after string }{
		{`[]`, "Healthy. No pending actions.", "Waiting for an answer…"},
		{`[{"grade": "weakens", "what": "No machines are listed."}]`, "1 weakness.", "1 weakness. Waiting for an answer…"},
	} {
		b, hangs := openPage(t, "[]", c.weaknesses)
		b.Await(t, fmt.Sprintf("%s === %q", textOf("#summary"), c.before))
		hangs.Store(true)
		b.Await(t, fmt.Sprintf("%s === %q", textOf("#summary"), c.after))
	}
}

func TestConsoleShowsMixedReleases(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	b, _ := openPage(t, `[{"slot": "a", "answers": true, "node": {"release": "0.15.0"}}, {"slot": "b", "answers": true, "node": {"release": "<b>0.14.0"}},
		{"slot": "c", "answers": true, "node": {"release": "0.15.0"}}, {"slot": "d", "answers": false}]`, "[]")
	b.Await(t, textOf("#nodes-tile .figure")+" === 'Mixed releases'")
	b.Await(t, textOf("#nodes-tile .quiet")+".trim() === '0.15.0 on nodes a, c. <b>0.14.0 on node b.'")
}
