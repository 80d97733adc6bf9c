package engine

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// buildGo builds the module in a directory of testdata/wasm.
func buildGo(t testing.TB, dir string, flags ...string) []byte {
	t.Helper()
	out := filepath.Join(t.TempDir(), "plugin.wasm")
	cmd := exec.Command("go", append([]string{"build", "-buildmode=c-shared", "-trimpath", "-ldflags=-s -w", "-o", out}, flags...)...)
	cmd.Dir, cmd.Env = filepath.Join("testdata", "wasm", dir), append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm")
	return runBuild(t, cmd, out)
}

func runBuild(t testing.TB, cmd *exec.Cmd, file string) []byte {
	t.Helper()
	if buildOutput, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cmd.Args, err, buildOutput)
	}
	wasm, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return wasm
}

func gzipBytes(wasm []byte) []byte {
	var out bytes.Buffer
	w, _ := gzip.NewWriterLevel(&out, gzip.BestCompression)
	_, _ = w.Write(wasm)
	_ = w.Close()
	return out.Bytes()
}

// moduleHost has a secret, a caller, and a server that repeats the request.
type moduleHost struct{ *testHost }

func (moduleHost) Caller() Caller                    { return Caller{Name: "ada"} }
func (moduleHost) SecretNames() []string             { return []string{"TOKEN"} }
func (moduleHost) Secret(name string) ([]byte, bool) { return []byte("t0ken"), name == "TOKEN" }

func (moduleHost) Fetch(_ context.Context, r *FetchRequest) (*FetchResponse, error) {
	if string(r.Body) == "refuse" {
		return nil, &FetchError{Reason: "not on the list"}
	}
	return &FetchResponse{Status: 201, Header: r.Header, Body: io.NopCloser(strings.NewReader(r.Method + " " + string(r.Body)))}, nil
}

func TestGoModule(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p, h := loadProgram(t, string(gzipBytes(buildGo(t, "probe")))), moduleHost{newHost()}
	for _, tc := range []struct{ function, args, want string }{
		{"state", `[]`, `[1,"","set"]`},
		{"state", `[]`, `[1,"","set"]`},
		{"echo", `[]`, `null`},
		{"echo", `["a \"text\""]`, `"a \"text\""`},
		{"echo", `[{"a":1}]`, `{"a":1}`},
		{"echo", `["a",null]`, `["a",null]`},
		{"store", `[]`, `["1",true,false,["b","empty"]]`},
		{"who", `[]`, `["ada",32,"t0ken"]`},
		{"post", `["hello"]`, `[201,"POST hello",{"a":"b"}]`},
		{"sleep", `[]`, `["1h0m0s",true]`},
	} {
		if got := mustCall(t, p, tc.function, tc.args, h); got != tc.want {
			t.Errorf("%s%s = %s, want %s", tc.function, tc.args, got, tc.want)
		}
	}
	if got := h.ends["b"].Unix(); got != 1_900_000_000 {
		t.Errorf("the entry expires at %d; want 1900000000", got)
	}
	if p.engine.pool.countIdle(p) == 0 {
		t.Error("no instance was used again")
	}
	first, second := strings.Split(mustCall(t, p, "random", `[]`, h), ","), strings.Split(mustCall(t, p, "random", `[]`, h), ",")
	if first[0] == second[0] || first[1] == second[1] {
		t.Errorf("random numbers repeat: %v, %v", first, second)
	}
	if res, _ := p.Call(t.Context(), "sleep", []byte(`[]`), h); !slices.Equal(res.Logs, []LogLine{{Level: "log", Text: "one line"}, {Level: "log", Text: "rest"}}) {
		t.Errorf("sleep logged %v, want its output as two lines", res.Logs)
	}
	for function, want := range map[string]string{"flood": "used up its host calls", "post": "fetch failed: not on the list", "hog": "raise limits.memory", "crash": "RuntimeError"} {
		res, err := p.Call(t.Context(), function, []byte(`["refuse"]`), h)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", function, err, want)
		}
		if function == "crash" && !slices.Contains(res.Logs, LogLine{Level: "error", Text: "panic: gave up"}) {
			t.Errorf("the log of a panic: %v; want the panic's message", res.Logs)
		}
	}
	h.fail = errors.New("the disk is on fire")
	if _, err := p.Call(t.Context(), "store", []byte(`[]`), h); !errors.Is(err, ErrHost) || strings.Contains(err.Error(), "fire") {
		t.Errorf("a failure of the host: %v; want ErrHost without the host's message", err)
	}
}
