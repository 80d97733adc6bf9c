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

// runTypeScript bundles a module, and calls its function run(input, url) in Node and in Chromium. The URL is that of a test server, which
// passes requests below /app/ to app, unless that is nil.
//
// It returns the JSON results under the keys "node" and "chromium". It omits a runtime that is not installed, and skips the test if both
// are missing.
func runTypeScript(t *testing.T, module string, input []byte, app http.Handler) map[string][]byte {
	t.Helper()
	dir, answers := t.TempDir(), map[string][]byte{}
	browsertest.Bundle(t, module, filepath.Join(dir, "module.mjs"))
	if err := os.WriteFile(filepath.Join(dir, "input.json"), input, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // enough for a busy machine
	defer cancel()
	done := make(chan []byte, 1)
	site := httptest.NewServer(newModuleHandler(dir, app, done))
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
		answers["chromium"] = runInChromium(ctx, t, site.URL, done)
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

// newModuleHandler serves a page that runs the module in dir. The page posts the module's result, which is sent to done.
func newModuleHandler(dir string, app http.Handler, done chan<- []byte) http.Handler {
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

// runInChromium opens a page in headless Chromium, and returns the result that arrives on done.
func runInChromium(ctx context.Context, t *testing.T, url string, done <-chan []byte) []byte {
	t.Helper()
	profile, err := os.MkdirTemp("", "chromium")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(profile) // not t.TempDir, whose cleanup fails if Chromium's child processes still write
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
