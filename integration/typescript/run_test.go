package typescript

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/browsertest"
)

// runTypeScript bundles a module that exports run, and calls it in Node and in Chromium with the JSON given and the URL of a site. Below
// /app/ that is app, which may be nil. It returns the JSON that came back, by their names, and skips the test where neither is installed.
func runTypeScript(t *testing.T, module string, input []byte, app http.Handler) map[string][]byte {
	t.Helper()
	dir, answers := t.TempDir(), map[string][]byte{}
	browsertest.Bundle(t, module, filepath.Join(dir, "module.mjs"))
	if err := os.WriteFile(filepath.Join(dir, "input.json"), input, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // of a machine that does much else
	defer cancel()
	done := make(chan []byte, 1)
	site := httptest.NewServer(testSite(dir, app, done))
	defer site.Close()
	if _, err := exec.LookPath("node"); err == nil {
		const script = `import('./module.mjs').then(async ({ run }) =>
			console.log(JSON.stringify(await run(JSON.parse(require('fs').readFileSync('input.json', 'utf8')), process.argv[1]))))`
		cmd := exec.CommandContext(ctx, "node", "-e", script, site.URL)
		cmd.Dir, cmd.Stderr = dir, os.Stderr
		if answers["node"], err = cmd.Output(); err != nil {
			t.Fatalf("node: %v", err)
		}
	}
	if _, err := exec.LookPath("chromium"); err == nil {
		answers["chromium"] = browse(ctx, t, site.URL, done)
	}
	if len(answers) == 0 {
		t.Skip("neither node nor chromium is installed")
	}
	return answers
}

const browserPage = `<!doctype html><script type="module">
const tell = (body) => fetch('/done', { method: 'POST', body });
try {
	const [{ run }, input] = await Promise.all([import('/module.mjs'), fetch('/input.json').then((r) => r.json())]);
	await tell(JSON.stringify(await run(input, location.origin)));
} catch (e) { await tell(String(e.stack)); }
</script>`

// testSite serves a page that runs the module, and takes what it tells.
func testSite(dir string, app http.Handler, done chan<- []byte) http.Handler {
	mux := http.NewServeMux()
	if app != nil {
		mux.Handle("/app/", app)
	}
	mux.HandleFunc("/done", func(_ http.ResponseWriter, r *http.Request) {
		raw, _ := io.ReadAll(io.LimitReader(r.Body, 16<<20))
		select {
		case done <- raw:
		default:
		}
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" {
			w.Header().Set("Content-Type", "text/html")
			_, _ = io.WriteString(w, browserPage)
			return
		}
		if strings.HasSuffix(r.URL.Path, ".mjs") {
			w.Header().Set("Content-Type", "text/javascript")
		}
		http.ServeFile(w, r, filepath.Join(dir, filepath.Base(r.URL.Path)))
	})
	return mux
}

// browse opens a page in Chromium until it tells something.
func browse(ctx context.Context, t *testing.T, url string, done <-chan []byte) []byte {
	t.Helper()
	profile, err := os.MkdirTemp("", "chromium")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(profile) // some of its processes end a little later, so this is none of t's
	args := []string{"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update",
		"--disable-sync", "--disable-dev-shm-usage", "--user-data-dir=" + profile}
	if os.Getuid() == 0 { // Chromium does not start as root with its sandbox
		args = append(args, "--no-sandbox")
	}
	ctx, stop := context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, "chromium", append(args, url+"/")...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if err := cmd.Start(); err != nil {
		stop()
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() { _ = cmd.Wait(); close(ended) }()
	defer func() { stop(); <-ended }()
	select {
	case raw := <-done:
		return raw
	case <-ended:
		t.Fatal("chromium ended, or did not answer in time")
	}
	return nil
}
