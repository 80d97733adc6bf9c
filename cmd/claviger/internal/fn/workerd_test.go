package fn

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// workerdData contains a worker with all test cases (*.js), workerd's recorded answers to the fixed cases (answers.txt), and the
// answers in which our runtime is known to differ (differences.txt).
const workerdData = "testdata/workerd"

var (
	workerdSeed   = flag.Int("workerd.seed", 1, "the seed of the generated cases")
	workerdDraws  = flag.Int("workerd.draws", 200, "the generated cases of each kind")
	workerdRecord = flag.Bool("workerd.record", false, "write workerd's answers to answers.txt")
)

// TestWorkersBesideWorkerd sends the same cases to the genuine workerd and to our runtime.
func TestWorkersBesideWorkerd(t *testing.T) {
	testtier.Release(t)
	origin := startOrigin(t)
	genuine := runAllCases(t, startWorkerd(t, origin), origin, *workerdDraws)
	var written strings.Builder
	for _, name := range slices.Sorted(maps.Keys(genuine)) {
		if !strings.HasPrefix(name, "generated ") {
			fmt.Fprintf(&written, "%s => %s\n", name, genuine[name])
		}
	}
	if file := filepath.Join(workerdData, "answers.txt"); *workerdRecord {
		clitest.Write(t, file, written.String())
	} else if clitest.Read(t, file) != written.String() {
		t.Errorf("%s is not what workerd answers; run this test with -workerd.record", file)
	}
	compareAnswers(t, genuine, runAllCases(t, startOurWorker(t, origin), origin, *workerdDraws))
}

// This test compares our runtime with workerd's recorded answers, so it runs without workerd.
func TestWorkersGiveWorkerdsRecordedAnswers(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	origin := startOrigin(t)
	recorded, _ := readAnswers(t, "answers.txt")
	compareAnswers(t, recorded, runAllCases(t, startOurWorker(t, origin), origin, 0))
}

func TestReferenceListsDifferencesFromWorkerd(t *testing.T) {
	t.Parallel()
	_, table, _ := strings.Cut(clitest.Read(t, "../../../../docs/reference/functions.md"), "| unlike in workerd | because |\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	if _, rows := readAnswers(t, "differences.txt"); table != strings.Join(rows, "\n") {
		t.Errorf("the reference has\n%s\n\nand differences.txt has\n%s", table, strings.Join(rows, "\n"))
	}
}

// readAnswers reads lines "case => answer". A line that begins with a bar is a row of the reference, and explains the cases below it.
func readAnswers(t *testing.T, file string) (answers map[string]string, rows []string) {
	t.Helper()
	answers = map[string]string{}
	isExplained := true
	for line := range strings.Lines(clitest.Read(t, filepath.Join(workerdData, file))) {
		line = strings.TrimSuffix(line, "\n")
		if strings.HasPrefix(line, "|") && isExplained {
			rows, isExplained = append(rows, line), false
		} else if name, answer, found := strings.Cut(line, " => "); found {
			answers[name], isExplained = answer, true
		} else if line != "" && line[0] != '#' {
			t.Fatalf("%s: want a case in place of %q", file, line)
		}
	}
	if !isExplained {
		t.Fatalf("%s: the last row has no case", file)
	}
	return answers, rows
}

func compareAnswers(t *testing.T, genuine, ours map[string]string) {
	t.Helper()
	listed, _ := readAnswers(t, "differences.txt")
	differences := 0
	for _, name := range slices.Sorted(maps.Keys(ours)) {
		want, isListed := listed[name]
		delete(listed, name)
		if ours[name] != genuine[name] {
			differences++
		}
		switch {
		case isListed && ours[name] == genuine[name]:
			t.Errorf("%s: listed as a difference, but both answer %s", name, ours[name])
		case isListed && ours[name] != want:
			t.Errorf("%s\nlisted:  %s\nours:    %s", name, want, ours[name])
		case !isListed && ours[name] != genuine[name]:
			t.Errorf("%s\nworkerd: %s\nours:    %s", name, genuine[name], ours[name])
		}
	}
	for name := range listed {
		t.Errorf("%s: listed as a difference, but there is no such case", name)
	}
	if len(ours) != len(genuine) || len(ours) < 500 {
		t.Errorf("we have answered %d cases, and workerd %d", len(ours), len(genuine))
	}
	t.Logf("%d cases, %d differences", len(ours), differences)
}

// workerdCase is a request from the worker's list of test cases. In its headers and body, each code point stands for one byte.
type workerdCase struct {
	Name, Method, Path, Body string
	Headers                  [][2]string
}

// sendRequest sends a request to the worker, either in workerd or in our runtime.
type sendRequest func(*http.Request) (*http.Response, error)

func runAllCases(t *testing.T, send sendRequest, origin string, draws int) map[string]string {
	t.Helper()
	var cases []workerdCase
	list := runCase(t, send, workerdCase{Name: "list", Method: "GET", Path: "/?draws=" + strconv.Itoa(draws)})
	if err := json.Unmarshal([]byte(list), &cases); err != nil {
		t.Fatalf("the list of cases: %v: %.500s", err, list)
	}
	answers := map[string]string{}
	for _, c := range cases {
		answers[c.Name] = strings.ReplaceAll(runCase(t, send, c), strings.TrimPrefix(origin, "http://"), "origin.test")
	}
	return answers
}

// runCase returns the value that the worker has computed, or else its whole response as one line.
func runCase(t *testing.T, send sendRequest, c workerdCase) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), c.Method, "http://shop.example"+c.Path, bytes.NewReader(bytesOfCodePoints(c.Body)))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("User-Agent", "test")
	req.Header.Set("X-Case", url.PathEscape(c.Name))
	for _, field := range c.Headers {
		req.Header.Add(field[0], string(bytesOfCodePoints(field[1])))
	}
	response, err := send(req)
	if err != nil {
		return "failed"
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	switch {
	case response.Header.Get("X-Value") != "":
		return string(body)
	case err != nil || (response.StatusCode == http.StatusInternalServerError && response.Header.Get("X-Own") == ""):
		return "failed" // workerd's form of an uncaught exception
	}
	if c.Method != http.MethodHead { // the length is in the body
		response.Header.Del("Content-Length")
	}
	if z, err := gzip.NewReader(bytes.NewReader(body)); err == nil {
		plain, err := io.ReadAll(z)
		body = fmt.Appendf(nil, "gzip of %s, %v", plain, err)
	}
	return fmt.Sprintf("%+q %s %s", response.Status, showHeader(response.Header), showBody(body))
}

func bytesOfCodePoints(text string) (raw []byte) {
	for _, r := range text {
		raw = append(raw, byte(r))
	}
	return raw
}

// showHeader joins the lines of one name, as HTTP allows it for all names but Set-Cookie.
func showHeader(h http.Header) string {
	var fields []string
	for _, name := range slices.Sorted(maps.Keys(h)) {
		separator := ", "
		if name == "Set-Cookie" {
			separator = "\n"
		}
		fields = append(fields, fmt.Sprintf("%s: %+q", strings.ToLower(name), strings.Join(h[name], separator)))
	}
	return "{" + strings.Join(fields, ", ") + "}"
}

func showBody(body []byte) string {
	if len(body) > 200 {
		return fmt.Sprintf("%d bytes %.8x", len(body), sha256.Sum256(body))
	}
	return fmt.Sprintf("%+q", body)
}

// startOrigin starts the server that the worker fetches from. It describes each request. The query chooses the response: status, header
// (name:value, may be repeated), body, and coding. Query values are bytes.
func startOrigin(t *testing.T) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		sent, _ := io.ReadAll(r.Body)
		if !query.Has("all") { // one case has the headers that a runtime adds
			for _, name := range []string{"Accept", "Accept-Encoding", "Content-Length", "User-Agent", "X-Case"} {
				r.Header.Del(name)
			}
		}
		body := fmt.Appendf(nil, "%s %s %s %s %s", r.Method, r.Host, r.RequestURI, showHeader(r.Header), showBody(sent))
		if query.Has("body") {
			body = []byte(query.Get("body"))
		}
		w.Header()["Date"], w.Header()["Content-Type"] = nil, nil
		for _, field := range query["header"] {
			name, value, _ := strings.Cut(field, ":")
			w.Header().Add(name, value)
		}
		if coding := query.Get("coding"); coding != "" {
			var out bytes.Buffer
			z := map[string]io.WriteCloser{"gzip": gzip.NewWriter(&out), "deflate": zlib.NewWriter(&out)}[coding]
			_, _ = z.Write(body) // a Buffer does not fail
			_ = z.Close()
			body = out.Bytes()
			w.Header().Set("Content-Encoding", coding)
		}
		if status, err := strconv.Atoi(query.Get("status")); err == nil {
			w.WriteHeader(status)
		}
		_, _ = w.Write(body) // some statuses have no body
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// copyCases returns a new folder with the worker's modules, and their names. The entry comes first.
func copyCases(t *testing.T) (dir string, modules []string) {
	t.Helper()
	dir, modules = t.TempDir(), []string{"index.js"}
	if err := os.CopyFS(dir, os.DirFS(workerdData)); err != nil {
		t.Fatal(err)
	}
	paths, _ := filepath.Glob(filepath.Join(workerdData, "*.js")) // the pattern is valid
	for _, path := range paths {
		if name := filepath.Base(path); name != modules[0] {
			modules = append(modules, name)
		}
	}
	return dir, modules
}

func startOurWorker(t *testing.T, origin string) sendRequest {
	t.Helper()
	dir, _ := copyCases(t)
	clitest.Write(t, filepath.Join(dir, projectFile), fmt.Sprintf("project: p\nentry: index.js\nhost: %s\nruntime: %q\nenv: {ORIGIN: %q, SEED: %d}\n",
		fnsettings.DefaultHost, simworld.RuntimeImage.Constraint(), origin, *workerdSeed))
	_, built, _, err := (&fnFlags{dir: dir}).loadSource(&cli.Streams{Err: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	settings := client.Settings{Fetch: []string{origin}, Limits: client.Limits{Time: time.Minute}}
	local, err := startLocal(t.Context(), simworld.RuntimeImage.Constraint(), built, settings)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = local.close() })
	c, err := local.deploy(t.Context(), "p", built.code, settings)
	if err != nil {
		t.Fatal(err)
	}
	return func(req *http.Request) (*http.Response, error) {
		response, err := c.Fetch(req)
		if err != nil {
			return nil, err
		}
		return response.Response, nil
	}
}

// startWorkerd gives workerd the sources as they are. It listens on loopback, and reaches only loopback.
func startWorkerd(t *testing.T, origin string) sendRequest {
	t.Helper()
	program, err := exec.LookPath("workerd")
	if err != nil {
		t.Skip("there is no workerd in the PATH; 'bash .ci/release workerd' installs it")
	}
	dir, modules := copyCases(t)
	for i, name := range modules {
		modules[i] = fmt.Sprintf("(name = %q, esModule = embed %[1]q)", name)
	}
	clitest.Write(t, filepath.Join(dir, "config.capnp"), fmt.Sprintf(`using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
	services = [
		(name = "main", worker = (modules = [%s], compatibilityDate = "2026-12-01",
			bindings = [(name = "ORIGIN", text = %q), (name = "SEED", json = "%d")])),
		(name = "internet", network = (allow = ["127.0.0.1/32"])),
	],
	sockets = [(name = "http", http = (), service = "main")],
);`, strings.Join(modules, ", "), origin, *workerdSeed))
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	socket, err := listener.File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	var log bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, "serve", filepath.Join(dir, "config.capnp"), "--socket-fd", "http=3")
	cmd.ExtraFiles, cmd.Stderr, cmd.WaitDelay = []*os.File{socket}, &log, 20*time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Wait()
		if cmd.ProcessState.Exited() { // it has exited by itself, instead of being killed
			t.Errorf("workerd has ended: %s", &log)
		}
	})
	transport := &http.Transport{DisableCompression: true, ResponseHeaderTimeout: time.Minute}
	t.Cleanup(transport.CloseIdleConnections)
	return func(req *http.Request) (*http.Response, error) {
		req.URL.Host = listener.Addr().String() // the header Host stays
		return transport.RoundTrip(req)
	}
}
