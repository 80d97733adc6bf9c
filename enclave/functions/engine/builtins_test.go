package engine

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// builtinRow is a workload in testdata/builtins. harness.js there explains the fields.
type builtinRow struct {
	Name       string
	Size       int
	Bulk, Ours bool
	Growth     float64
	Twin       struct {
		Name  string
		Times float64
	}
}

// builtinSuite is the script in testdata/builtins, loaded.
type builtinSuite struct {
	source  []byte
	program *Program
	rows    []builtinRow
	meter   func() any // answers the script's readMeter
}

func loadBuiltinSuite(t testing.TB) *builtinSuite {
	t.Helper()
	s := &builtinSuite{}
	for _, name := range []string{"harness.js", "language.js", "web.js", "platform.js"} {
		file, err := os.ReadFile(filepath.Join("testdata", "builtins", name))
		if err != nil {
			t.Fatal(err)
		}
		s.source = append(s.source, file...)
	}
	limits := Limits{HostCalls: 1 << 24, HostBytes: 1 << 30, Deadline: time.Hour, LoadDeadline: time.Hour}
	e, err := New(t.Context(), Config{Mode: Compiler, Limits: limits, Code: KeptCode()})
	if err != nil {
		t.Fatalf("start the engine: %v", err)
	}
	t.Cleanup(func() { e.Close(context.Background()) })
	s.program, err = e.Load(t.Context(), Bundle{Code: s.source})
	if err != nil {
		t.Fatalf("load the rows: %v", err)
	}
	s.callHarness(t, &s.rows, "listRows")
	if len(s.rows) == 0 {
		t.Fatal("the script has no rows")
	}
	return s
}

// callHarness calls a function of harness.js, and decodes its result.
func (s *builtinSuite) callHarness(t testing.TB, result any, function string, args ...any) {
	t.Helper()
	encoded, err := json.Marshal(append([]any{}, args...))
	if err != nil {
		t.Fatal(err)
	}
	answer := mustCall(t, s.program, function, string(encoded), meterHost{versionedHost{newHost()}, s.meter})
	if err := json.Unmarshal([]byte(answer), result); err != nil {
		t.Fatalf("decode the result of %s%s: %v", function, encoded, err)
	}
}

// meterHost supports all built-ins, and has a measurement under the key "meter".
type meterHost struct {
	versionedHost
	meter func() any
}

func (h meterHost) KVGet(ctx context.Context, key string) ([]byte, bool, error) {
	if key != "meter" {
		return h.versionedHost.KVGet(ctx, key)
	}
	reading, err := json.Marshal(h.meter())
	return reading, true, err
}

func (meterHost) Fetch(ctx context.Context, r *FetchRequest) (*FetchResponse, error) {
	return echoRequest(ctx, r)
}
