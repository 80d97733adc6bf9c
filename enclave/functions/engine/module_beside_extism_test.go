package engine

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// differencesFromExtism has our answers to the cases that Extism's host for Node answers otherwise. docs/reference/webassembly.md has the reasons.
var differencesFromExtism = map[string]string{
	"state":            `"1 0"`,
	"binary":           "TypeError",
	"status":           "error: status returned 7",
	"trace":            "null; debug: fine",
	"load_after_free":  "ended",
	"freed_by_var_set": `"0 0"`,
	"part_of_block":    `"cde"`,
	"get_with_body":    `"201 GET text 8 b\n"`,
	"with-hyphen":      "engine: the bundle exports no function of this name",
	"go_command":       `"text"`,
}

// extismCase is what both hosts get. The answer is that of the last call.
type extismCase struct {
	Function, Input string
	Calls           int
	name            string // in differencesFromExtism
}

// casesOf returns one case for each input of each function.
func casesOf(inputs map[string][]string) (cases []extismCase) {
	for _, function := range slices.Sorted(maps.Keys(inputs)) {
		for _, input := range inputs[function] {
			cases = append(cases, extismCase{Function: function, Input: input, Calls: 1, name: function})
		}
	}
	return cases
}

// kitCases returns the cases that all plug-in kits share, and one for each further function. The inputs have lengths around 8,
// because kits copy eight bytes at a time and then single bytes.
func kitCases(further ...string) []extismCase {
	texts := []string{"", "a", "7 bytes", "8 bytes.", "9 bytes..", "grüße, 世界 🙂"}
	inputs := map[string][]string{
		"echo":         append([]string{"42", `{"a": [1]}`, "two\nlines\x00", strings.Repeat("long ", 20_000)}, texts...),
		"memory_calls": texts, "vars": texts, "logs": texts[1:], "fail": texts[1:], "config": {"TOKEN", "token", "MISSING"},
		"http":      {"GET ", "POST text", "PUT " + texts[5], "DELETE "},
		"many_vars": {""}, "crash": {""},
	}
	for _, function := range further {
		inputs[function] = []string{`{"a":[1,"b"]}`}
	}
	if inputs["json"] != nil {
		inputs["json"] = append(inputs["json"], "null", "{")
	}
	return casesOf(inputs)
}

func bareCases() []extismCase {
	cases := []extismCase{{Function: "state", Calls: 2, name: "state"}}
	for function := range strings.FieldsSeq(`freed_by_config_get freed_by_var_get freed_by_var_set freed_by_log freed_twice freed_input
		load_after_free load_behind_block load_behind_input binary status
		unknown_clock known_clocks no_descriptor no_file no_directory closed_output open_file`) {
		cases = append(cases, extismCase{Function: function, Input: "text", Calls: 1, name: function})
	}
	return cases
}

// kitDirectory returns a checkout of a kit. Neither Debian nor conda-forge has the kits for C and Rust.
func kitDirectory(t *testing.T, name string) string {
	kits := os.Getenv("CLAVIGER_EXTISM_KITS")
	if kits == "" {
		t.Skipf("CLAVIGER_EXTISM_KITS names no folder with a checkout of https://github.com/extism/%s", name)
	}
	return filepath.Join(kits, name)
}

func buildC(t *testing.T, file string, flags ...string) []byte {
	out := filepath.Join(t.TempDir(), "plugin.wasm")
	return runBuild(t, exec.Command("clang-19", append(flags, "--target=wasm32-wasi", "-O1", "-Wl,--stack-first,--strip-all", "-o", out, "testdata/wasm/extism/"+file)...), out)
}

func buildRustKit(t *testing.T) []byte {
	dir := t.TempDir()
	crate := filepath.Join(dir, "rust")
	if err := errors.Join(os.Symlink(kitDirectory(t, "rust-pdk"), filepath.Join(dir, "rust-pdk")), os.CopyFS(crate, os.DirFS("testdata/wasm/extism/rust"))); err != nil {
		t.Fatal(err)
	}
	cargo := exec.Command("cargo", "build", "--target=wasm32-unknown-unknown", "--release")
	cargo.Dir = crate
	target := cmp.Or(os.Getenv("CARGO_TARGET_DIR"), filepath.Join(crate, "target"))
	return runBuild(t, cargo, filepath.Join(target, "wasm32-unknown-unknown", "release", "kit.wasm"))
}

// Plugins in C, Go and Rust behave as they do in Extism's own runtime, apart from the listed differences.
func TestModulesMatchExtism(t *testing.T) {
	testtier.Release(t)
	dir := t.TempDir()
	// The last stable version, 1.0.3, lacks imports of today's kits.
	if npmOutput, err := exec.Command("npm", "install", "--prefix", dir, "--ignore-scripts", "--no-audit", "--no-fund", "@extism/extism@2.0.0-rc13").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, npmOutput)
	}
	const library, command = "-mexec-model=reactor", "-DCOMMAND"
	commandCases := casesOf(map[string][]string{"_start": {"", "text", "exit"}})
	goCommandCases := []extismCase{{"_start", "text", 1, "go_command"}, {"_start", "exit", 1, "_start"}, {"echo", "text", 1, "crash"}}
	goCases := append(kitCases("json", "with-hyphen"), extismCase{"http", "GET text", 1, "get_with_body"})
	for _, plugin := range []struct {
		name  string
		build func(t *testing.T) []byte
		cases []extismCase
	}{
		{"no kit", func(t *testing.T) []byte { return buildC(t, "bare.c", library) }, bareCases()},
		{"no kit, command", func(t *testing.T) []byte { return buildC(t, "bare.c", command) }, commandCases},
		{"Go", func(t *testing.T) []byte { return buildGo(t, "extism/go") }, goCases},
		{"Go, command", func(t *testing.T) []byte { return buildGo(t, "extism/go", "-buildmode=exe") }, goCommandCases},
		{"C", func(t *testing.T) []byte { return buildC(t, "kit.c", library, "-I", kitDirectory(t, "c-pdk")) }, kitCases("trace", "part_of_block")},
		{"C, command", func(t *testing.T) []byte { return buildC(t, "kit.c", command, "-I", kitDirectory(t, "c-pdk")) }, commandCases},
		{"Rust", buildRustKit, kitCases("json", "trace")},
	} {
		t.Run(plugin.name, func(t *testing.T) { compareWithExtism(t, dir, plugin.build(t), plugin.cases) })
	}
}

func compareWithExtism(t *testing.T, dir string, wasm []byte, cases []extismCase) {
	theirs, differences := answersOfExtism(t, dir, wasm, cases), 0
	p, err := engineFor(t).Load(t.Context(), Bundle{Code: wasm})
	if err != nil {
		t.Fatalf("all %d cases differ: %v", len(cases), err)
	}
	defer p.Close(t.Context())
	for i, c := range cases {
		ours := ourAnswer(t, p, c)
		want, listed := differencesFromExtism[c.name]
		if ours != theirs[i] {
			differences++
		}
		mayEnd := c.name == "crash" || c.Input == "exit" || strings.HasPrefix(c.name, "load_behind_")
		switch {
		case listed && ours == theirs[i]:
			t.Errorf("%s is listed, but both hosts answer %.200s", c.name, ours)
		case listed && ours != want:
			t.Errorf("%s: %.200s, want %s", c.name, ours, want)
		case !listed && ours != theirs[i]:
			t.Errorf("%s(%.30q)\n  here: %.200s\nExtism: %.200s", c.Function, c.Input, ours, theirs[i])
		case !listed && ours == "ended" && !mayEnd:
			t.Errorf("%s(%.30q) ends on both hosts", c.Function, c.Input)
		}
	}
	t.Logf("%d cases, %d differences", len(cases), differences)
}

func answersOfExtism(t *testing.T, dir string, wasm []byte, cases []extismCase) (answers []string) {
	module, list := filepath.Join(dir, "plugin.wasm"), filepath.Join(dir, "cases.json")
	raw, err := json.Marshal(cases)
	if err := errors.Join(err, os.WriteFile(module, wasm, 0o600), os.WriteFile(list, raw, 0o600)); err != nil {
		t.Fatal(err)
	}
	node := exec.CommandContext(t.Context(), "node", "--no-warnings", "testdata/wasm/extism/host.cjs", module, list)
	node.Env, node.Stderr = append(os.Environ(), "NODE_PATH="+filepath.Join(dir, "node_modules")), t.Output()
	if raw, err = node.Output(); err != nil || json.Unmarshal(raw, &answers) != nil || len(answers) != len(cases) {
		t.Fatalf("Extism gave %d answers to %d cases: %v", len(answers), len(cases), err)
	}
	return answers
}

// ourAnswer runs a case in our engine, and formats the result as host.cjs does.
func ourAnswer(t *testing.T, p *Program, c extismCase) (answer string) {
	args, _ := json.Marshal([]string{c.Input})
	for range c.Calls {
		res, err := p.Call(t.Context(), c.Function, args, moduleHost{newHost()})
		switch script, thrown := errors.AsType[*ScriptError](err); {
		case thrown && script.Name == "Error":
			return "error: " + script.Message
		case thrown && script.Name == "RuntimeError":
			return "ended"
		case thrown:
			return script.Name
		case err != nil:
			return err.Error()
		}
		answer = string(res.Value)
		for _, line := range res.Logs {
			answer += fmt.Sprintf("; %s: %s", line.Level, line.Text)
		}
	}
	return answer
}

func TestDocsListTheDifferencesFromExtism(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/webassembly.md")
	if err != nil {
		t.Fatal(err)
	}
	var rows []string
	for _, row := range regexp.MustCompile(`(?m)^\|.*<!-- (\S+) --> \|$`).FindAllSubmatch(page, -1) {
		rows = append(rows, string(row[1]))
	}
	if want := slices.Sorted(maps.Keys(differencesFromExtism)); !slices.Equal(slices.Sorted(slices.Values(rows)), want) {
		t.Errorf("the page lists %v, want %v", rows, want)
	}
}
