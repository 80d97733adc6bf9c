package functions

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/atlength"
)

// counterModule has 5 MiB, and 2.5 MiB in gzip. Its function count adds 1 to a digit in kv, and fail does so and then traps.
func counterModule() string {
	const i64 = wasmtest.I64
	const key = "\x42\x00\x42\x01\x10\x00"               // block_from(0, 1)
	const count = key + "\x10\x02\x42\x01\x10\x01\x1a" + // block_to(kv_get(key), 1)
		"\x41\x01\x41\x01\x2d\x00\x00\x41\x01\x6a\x3a\x00\x00" + // memory[1]++
		key + "\x42\x01\x42\x01\x10\x00\x10\x03\x1a" + // kv_put(key, block_from(1, 1))
		"\x42\x01\x42\x01\x10\x00\x42\x01\x10\x04" // output_set(block_from(1, 1), 1)
	filler := make([]byte, 5<<20)
	_, _ = rand.Read(filler[:len(filler)/2])
	m := wasmtest.Module{
		Imports: []wasmtest.Function{
			{Module: "extism:host/user", Name: "block_from", Params: i64 + i64, Results: i64},
			{Module: "extism:host/user", Name: "block_to", Params: i64 + i64, Results: i64},
			{Module: "extism:host/user", Name: "kv_get", Params: i64, Results: i64},
			{Module: "extism:host/user", Name: "kv_put", Params: i64 + i64, Results: i64},
			{Module: "extism:host/env", Name: "output_set", Params: i64 + i64},
		},
		Functions: []wasmtest.Function{{Name: "count", Code: count}, {Name: "fail", Code: count + "\x00"}},
		Data:      []string{"\x00\x41\x00\x0b\x02n0", "\x01" + wasmtest.Sized(string(filler))},
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, _ = w.Write(m.Bytes())
	_ = w.Close()
	return packed.String()
}

func TestLargeModuleOutlastsRestartMoveAndBackup(t *testing.T) {
	atlength.Only(t)
	t.Parallel()
	s, registers := newCountedSite(t, 1, func(c *Config) { c.Runner, c.Table, c.Address = must(runnerWith(time.Minute)), nil, "" })
	w, code := s.world, counterModule()
	w.deploy("p", code, 1)
	count := func(want string) {
		t.Helper()
		if got := call(t, w.client("p", code), "count"); got != want {
			t.Fatalf("count is %s, want %s", got, want)
		}
	}
	count("1")
	if _, err := w.client("p", code).Call(t.Context(), "fail", []byte("[]")); err == nil || !strings.Contains(err.Error(), "the module trapped") {
		t.Errorf("a trap: %v", err)
	}
	invalid := wasmtest.Module{Functions: []wasmtest.Function{{Name: "f", Code: "\xfd\x0c"}}}.Bytes()
	if _, err := w.client("p", code).Deploy(t.Context(), w.owner, "p", invalid, 2); err == nil || !strings.Contains(err.Error(), "SIMD") {
		t.Errorf("a module with SIMD: %v", err)
	}
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	w.start()
	count("2")
	w.moveTo(new(persisttest.Table), "http://moved")
	w.moveAll()
	count("3")
	b, restored := backupOf(t, w.host), new(persisttest.Table)
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	hosts := registers.register(hostsID)
	n, _, err := hosts.Read(t.Context())
	if err := errors.Join(err, b.Fill(t.Context(), restored, "b"), hosts.Swap(t.Context(), n+1, b.Stores[0].State)); err != nil {
		t.Fatal(err)
	}
	w.cfg.Table, w.cfg.Files = restored, persisttest.NewFiles()
	w.start()
	count("4")
}

// Hosts refuse a setting that they do not know, at a deployment and when they open a project.
func TestModulesAreSignedWithASetting(t *testing.T) {
	t.Parallel()
	w := newLocalWorld(t)
	for code, want := range map[string]string{"\x00asm": `{"webassembly":true}`, "export {}": ""} {
		if d := must(SignDeployment(w.owner, "p", testRuntime, []byte(code), 1)); string(d.Settings) != want {
			t.Errorf("%q has the settings %s", code, d.Settings)
		}
	}
}
