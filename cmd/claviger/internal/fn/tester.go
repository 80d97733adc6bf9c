package fn

import (
	"cmp"
	"context"
	"crypto/rand"
	_ "embed" // for testModule
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/httpserver"
)

//go:embed testmodule.js
var testModule string

// moduleName is the name under which tests import testModule.
const moduleName = "claviger:test"

// tester runs the tests of a project, one at a time. For each test it deploys two new projects in a local runtime: one
// with the functions under test, and one with the test's code. The test calls the functions through the tester's HTTP
// server.
type tester struct {
	dir       string
	local     *localRuntime
	source    *fnCode
	trace     *bundle.Trace
	settings  client.Settings
	url       string // the URL at which tests call the functions
	testCount int    // a counter that makes the names of the projects unique

	functions atomic.Pointer[testedProject] // the functions of the running test
}

// startServer starts the loopback server through which tests call the functions. Its URL has a random path, so that
// other programs on this machine cannot use it.
func (t *tester) startServer() (stop func() error, err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	t.url = "http://" + listener.Addr().String() + "/" + rand.Text() + "/"
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- httpserver.Server{Handler: t, Log: slog.New(slog.DiscardHandler), AtOnce: true}.Serve(ctx, listener)
	}()
	return func() error {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	}, nil
}

// serverOrigin returns t.url without its random path.
func (t *tester) serverOrigin() string {
	trimmed := strings.TrimSuffix(t.url, "/")
	return trimmed[:strings.LastIndex(trimmed, "/")]
}

// functionAnswer is the response that a test receives for a call.
type functionAnswer struct {
	Value json.RawMessage  `json:"value,omitempty"`
	Logs  []engine.LogLine `json:"logs,omitempty"`
	Error *functionFailure `json:"error,omitempty"`
}

type functionFailure struct {
	Code    client.Code `json:"code"`
	Name    string      `json:"name"`
	Message string      `json:"message"`
	Text    string      `json:"text"`
}

// ServeHTTP implements http.Handler. The last element of the path says what to call: FUNCTION, or FUNCTION@CALLER.
func (t *tester) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	dir, _ := path.Split(r.URL.EscapedPath())                         // the name of a caller may contain an escaped slash
	if t.serverOrigin()+dir != t.url || r.Method != http.MethodPost { // dir must be the random path of t.url
		http.NotFound(w, r)
		return
	}
	args, err := httpserver.ReadBody(w, r, client.MostArgs, nil)
	if err != nil {
		httpserver.Refuse(w, http.StatusBadRequest, client.CodeBadRequest, err.Error())
		return
	}
	name, caller, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, dir), "@")
	result, err := t.functions.Load().call(r.Context(), caller, name, args)
	answer := functionAnswer{Value: result.Value, Logs: tracedLogs(t.trace, result.Logs)}
	if refused, ok := errors.AsType[*client.CallError](err); ok {
		answer.Logs = tracedLogs(t.trace, refused.Logs)
		answer.Error = &functionFailure{
			Code:    refused.Code,
			Name:    refused.Name,
			Message: refused.Message,
			Text:    describeException(refused, t.errorLocation(refused.Stack)),
		}
	} else if err != nil {
		answer.Error = &functionFailure{Message: err.Error(), Text: err.Error()}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer) // a test need not wait for the response, so a failed write is ignored
}

// describeException formats an exception as "Name: message (location)". It omits an empty name or location.
func describeException(e *client.CallError, location string) string {
	text := e.Message
	if e.Name != "" {
		text = e.Name + ": " + text
	}
	if location == "" {
		return text
	}
	return text + " (" + location + ")"
}

// errorLocation returns the location at which a function under test threw an exception, or "" if the stack does not
// show one.
func (t *tester) errorLocation(stack string) string {
	if at := cmp.Or(t.trace.Place(stack), pythonLocation(stack)); at != "" {
		return at
	}
	if line, column, ok := engine.Place(stack); ok {
		return fmt.Sprintf("%s:%d:%d", filepath.Base(t.source.name), line, column)
	}
	return ""
}

// testStack returns a test's stack without the frames of the test framework, and the location of the innermost
// remaining frame.
func testStack(t *bundle.Trace, stack string) (testFrames, location string) {
	if pythonLocation(stack) != "" {
		testFrames = runnerFrames.ReplaceAllString(stack, "")
		return testFrames, pythonLocation(testFrames)
	}
	var lines []string
	for line := range strings.Lines(t.Stack(stack)) {
		if !strings.Contains(line, moduleName+":") {
			lines = append(lines, line)
		}
	}
	if len(lines) > 0 {
		// The first line is the innermost frame, with its location in parentheses.
		if _, at, ok := strings.Cut(strings.TrimSpace(lines[0]), "("); ok {
			location = strings.TrimSuffix(at, ")")
		}
	}
	return strings.Join(lines, ""), location
}

// runFile runs the tests of one file.
func (t *tester) runFile(ctx context.Context, s *cli.Streams, file string) ([]testResult, error) {
	if t.source.python != nil {
		return t.runPython(ctx, s, file)
	}
	built, err := bundle.Build(bundle.Options{Dir: t.dir, Entry: file, Modules: map[string]string{
		moduleName: fmt.Sprintf("const FUNCTIONS = %q, IS_WORKER = %t;\n%s", t.url, t.source.worker, testModule),
	}})
	if sourceErr, ok := errors.AsType[*bundle.Error](err); ok {
		return nil, buildFailure{sourceErr}
	}
	if err != nil {
		return nil, err
	}
	if len(built.Exports) == 0 {
		return nil, cli.Usagef("%s exports no test", file)
	}
	trace, _ := bundle.ReadTrace(built.Map, bundle.Folder) // without a map, errors show locations in the bundle
	return t.runEach(ctx, s, file, built.Code, built.Exports, trace)
}

// runEach runs the named tests of one test file, given the code of its bundle. Each test gets a new deployment of the
// project's functions.
func (t *tester) runEach(ctx context.Context, s *cli.Streams, file string, code []byte, names []string, trace *bundle.Trace) ([]testResult, error) {
	var list []testResult
	for _, name := range names {
		t.testCount++
		functions, err := t.local.deployForTests(ctx, fmt.Sprintf("functions %d", t.testCount), t.source.code, t.settings)
		if err != nil {
			return nil, explainCallError(s, err, t.trace)
		}
		t.functions.Store(functions)

		r := testResult{File: file, Name: name}
		start := time.Now()
		var result client.Result
		if t.source.python != nil {
			result, r.Skipped, err = t.runPythonTest(ctx, code, name)
		} else {
			result, err = t.runInFreshProject(ctx, code, name, "[]")
		}
		r.Milliseconds = time.Since(start).Milliseconds()
		r.Passed = err == nil && r.Skipped == ""
		r.Logs = tracedLogs(trace, result.Logs)
		if refused, ok := errors.AsType[*client.CallError](err); ok {
			stack, location := testStack(trace, refused.Stack)
			r.Error = describeException(refused, location)
			r.Stack = stack
			r.Logs = tracedLogs(trace, refused.Logs)
		} else if err != nil {
			return nil, err
		}
		list = append(list, r)
	}
	return list, nil
}

// runInFreshProject deploys test code as a new project without data, and calls the named function with args, a JSON array.
func (t *tester) runInFreshProject(ctx context.Context, code []byte, name, args string) (client.Result, error) {
	settings := client.Settings{
		Fetch:  append([]string{t.serverOrigin()}, t.settings.Fetch...),
		Limits: client.Limits{Bundle: client.MostCode, Time: testTimeout},
	}
	c, err := t.local.deploy(ctx, fmt.Sprintf("test %d", t.testCount), code, settings)
	if err != nil {
		return client.Result{}, err
	}
	return c.Call(ctx, name, []byte(args))
}
