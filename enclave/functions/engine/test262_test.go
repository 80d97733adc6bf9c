package engine

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
)

// TestStandard runs the tests of the ECMAScript standard, https://github.com/tc39/test262, from the checkout that this variable
// names. -run TestStandard/built-ins/Array$ runs a part.
const test262Variable = "CLAVIGER_TEST262"

// In testdata/test262, reasons.txt lists the tests that the engine does not pass, with the reason above each group. results.txt has
// the totals, which -test262.update writes.
const test262Data = "testdata/test262"

var updateTest262 = flag.Bool("test262.update", false, "write "+test262Data+"/results.txt anew")

// reason is a group of reasons.txt.
type reason struct {
	text     string
	features map[string]bool // tests that need one of them do not run
	tests    []string        // known failures: a path, or a prefix followed by *
	unrun    []string        // path prefixes of skipped tests
	seen     map[string]bool
}

// reasonsOf reads reasons.txt.
func reasonsOf(t *testing.T) (all []*reason) {
	t.Helper()
	for line := range strings.Lines(readFile(t, test262Data, "reasons.txt")) {
		line = strings.TrimSpace(line)
		feature, isFeature := strings.CutPrefix(line, "feature ")
		path, unrun := strings.CutPrefix(line, "unrun ")
		switch {
		case line == "":
		case line[0] == '#':
			all = append(all, &reason{text: strings.TrimSpace(line[1:]), features: map[string]bool{}, seen: map[string]bool{}})
		case len(all) == 0:
			t.Fatalf("%s has no reason", line)
		case isFeature:
			all[len(all)-1].features[feature] = true
		case unrun:
			all[len(all)-1].unrun = append(all[len(all)-1].unrun, path)
		default:
			all[len(all)-1].tests = append(all[len(all)-1].tests, line)
		}
	}
	return all
}

// leavesOut reports whether a test does not run for this reason.
func (r *reason) leavesOut(test *standardTest) bool {
	return slices.ContainsFunc(r.unrun, func(start string) bool { return strings.HasPrefix(test.path, start) }) || slices.ContainsFunc(test.Features, func(f string) bool { return r.features[f] })
}

// listsFailure reports whether a failing test is listed, and notes the entry.
func (r *reason) listsFailure(path string) bool {
	for _, entry := range r.tests {
		if start, ok := strings.CutSuffix(entry, "*"); entry == path || (ok && strings.HasPrefix(path, start)) {
			r.seen[entry] = true
			return true
		}
	}
	return false
}

// standardTest is a test262 file with its front matter.
type standardTest struct {
	path, code string
	Flags      []string
	Features   []string
	Includes   []string
	Negative   struct{ Phase, Type string }
}

func (s *standardTest) hasFlag(flag string) bool { return slices.Contains(s.Flags, flag) }

func parseStandardTest(dir, path string) (*standardTest, error) {
	code, err := os.ReadFile(filepath.Join(dir, "test", path))
	if err != nil {
		return nil, err
	}
	s := &standardTest{path: path, code: string(code)}
	_, head, _ := strings.Cut(s.code, "/*---")
	head, _, ok := strings.Cut(head, "---*/")
	if !ok {
		return nil, errors.New("no head")
	}
	return s, yaml.Unmarshal([]byte(strings.ReplaceAll(head, "\r", "\n")), s)
}

// standardHost defines the globals that test262 requires of its host.
const standardHost = `
Object.defineProperty(globalThis, 'print', { value: console.log, writable: true, configurable: true });
Object.defineProperty(globalThis, '$262', { value: { global: globalThis, detachArrayBuffer: (b) => { b.transfer(); }, evalScript: (s) => (0, eval)(s),
	gc() { throw new Error('no gc'); }, createRealm() { throw new Error('no realms'); }, agent: { start() { throw new Error('no agents'); } } }, writable: true, configurable: true });
`

// standardRunner runs one test after the other in an instance.
type standardRunner struct {
	dir   string
	e     *Engine
	in    *instance
	bases map[string]*snapshot // by the files that the tests include
}

func (r *standardRunner) close() {
	if r.in != nil {
		r.in.close(context.Background())
		r.in = nil
	}
}

// startContext gives a clean context with the harness evaluated.
func (r *standardRunner) startContext(ctx context.Context, includes []string) (*callState, *snapshot, context.Context, func(), error) {
	if r.in != nil && r.in.mem.Size() > 24<<20 {
		r.close()
	}
	if r.in == nil {
		in, err := r.e.newInstance(ctx)
		if err != nil {
			return nil, nil, nil, nil, err
		}
		r.in = in
	}
	base := r.e.base
	if len(includes) > 0 {
		key := strings.Join(includes, " ")
		if r.bases[key] == nil {
			snap, err := r.snapshotHarness(ctx, includes)
			if err != nil {
				return nil, nil, nil, nil, fmt.Errorf("%s: %w", key, err)
			}
			r.bases[key] = snap
		}
		base = r.bases[key]
	}
	if err := r.in.restore(base); err != nil {
		return nil, nil, nil, nil, err
	}
	limits := r.e.limits
	limits.LogLines, limits.HostCalls = 10_000, 1<<24
	st, ctx, cancel := newState(ctx, r.in, newHost(), &limits, 20*time.Second)
	return st, base, ctx, cancel, nil
}

func (r *standardRunner) snapshotHarness(ctx context.Context, includes []string) (*snapshot, error) {
	st, base, ctx, cancel, err := r.startContext(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer cancel()
	env := base.env
	if _, err := r.in.eval(ctx, &env, []byte(standardHost), "host", evalGlobal); err != nil {
		return nil, st.explainFailure(ctx, &env, err)
	}
	for _, name := range includes {
		code, err := os.ReadFile(filepath.Join(r.dir, "harness", name))
		if err != nil {
			return nil, err
		}
		if _, err := r.in.eval(ctx, &env, code, name, evalGlobal); err != nil {
			return nil, st.explainFailure(ctx, &env, err)
		}
	}
	return r.in.takeSnapshot(env, uint32(r.e.limits.Memory/pageSize), maxMemory)
}

// runTest runs a test in each mode that applies to it, strict or not, and returns the first failure.
func (r *standardRunner) runTest(ctx context.Context, test *standardTest) error {
	var includes []string
	if !test.hasFlag("raw") {
		includes = append([]string{"assert.js", "sta.js"}, test.Includes...)
		if test.hasFlag("async") {
			includes = append(includes, "doneprintHandle.js")
		}
	}
	var failure error
	once := !test.hasFlag("module") && !test.hasFlag("raw") // only such a test runs in both modes, unless a flag excludes one
	if !once || !test.hasFlag("onlyStrict") {
		failure = r.runMode(ctx, test, includes, test.code)
	}
	if once && !test.hasFlag("noStrict") {
		if err := r.runMode(ctx, test, includes, "\"use strict\";\n"+test.code); err != nil && failure == nil {
			failure = fmt.Errorf("strict: %w", err)
		}
	}
	return failure
}

func (r *standardRunner) runMode(ctx context.Context, test *standardTest, includes []string, code string) error {
	st, base, ctx, cancel, err := r.startContext(ctx, includes)
	if err != nil {
		return err
	}
	defer cancel()
	env := base.env
	phase, err := r.evaluateCode(ctx, st, &env, code, test.hasFlag("module"))
	if err != nil {
		err = st.explainFailure(ctx, &env, err)
		if st.haltErr != nil || !isScriptError(err) {
			defer r.close()
		}
	}
	if want := test.Negative; want.Type != "" {
		script, ok := errors.AsType[*ScriptError](err)
		switch {
		case err == nil:
			return fmt.Errorf("no %s", want.Type)
		case !ok || (script.Name != want.Type && want.Type != "Test262Error"), want.Phase == "parse" && phase != "parse":
			return fmt.Errorf("when it %ss %w, want %s", phase, err, want.Type)
		}
		return nil
	}
	if err != nil || !test.hasFlag("async") {
		return err
	}
	for _, line := range st.logs.allLines() {
		if line.Text == "Test262:AsyncTestComplete" {
			return nil
		}
		if strings.HasPrefix(line.Text, "Test262:") {
			return errors.New(line.Text)
		}
	}
	return errors.New("it does not end")
}

func (r *standardRunner) evaluateCode(ctx context.Context, st *callState, env *environment, code string, module bool) (phase string, err error) {
	flags := evalGlobal
	if module {
		flags = evalModule
	}
	f, err := r.in.eval(ctx, env, []byte(code), "test", flags|evalCompileOnly)
	if err != nil {
		return "parse", err
	}
	v, err := st.evalFunction(ctx, env, f)
	if err != nil {
		return "run", err
	}
	if module {
		if _, err := st.awaitPromise(ctx, env, v); err != nil {
			return "run", err
		}
	}
	for {
		if ran, err := st.runJobOrTimer(ctx, env); err != nil || !ran {
			return "run", err
		}
	}
}

// tally counts the results of a category.
type tally struct {
	passed, all int
	left        map[string]int // by reason
}

func TestStandard(t *testing.T) {
	dir := os.Getenv(test262Variable)
	if dir == "" {
		t.Skipf("SKIPPED: %s names no checkout of https://github.com/tc39/test262", test262Variable)
	}
	categories := map[string]map[string][]string{}
	root := filepath.Join(dir, "test")
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, ".js") || strings.Contains(path, "_FIXTURE") {
			return err
		}
		path = filepath.ToSlash(strings.TrimPrefix(path, root+string(filepath.Separator)))
		parts := strings.SplitN(path, "/", 3)
		if len(parts) < 3 || parts[0] == "staging" { // staging has proposals and unsorted tests
			return nil
		}
		if categories[parts[0]] == nil {
			categories[parts[0]] = map[string][]string{}
		}
		categories[parts[0]][parts[1]] = append(categories[parts[0]][parts[1]], path)
		return nil
	})
	if err != nil || len(categories) < 3 {
		t.Fatalf("%d folders of tests in %s: %v", len(categories), dir, err)
	}
	results := readResults(t)
	reasons := reasonsOf(t)
	for _, top := range sortedKeys(categories) {
		t.Run(top, func(t *testing.T) {
			for _, name := range sortedKeys(categories[top]) {
				t.Run(name, func(t *testing.T) {
					key := top + "/" + name
					got := runCategory(t, dir, categories[top][name], reasons).String()
					if *updateTest262 {
						writeResult(t, key, got)
					} else if results[key] != got {
						t.Errorf("%s: %s\nkept: %s", key, got, results[key])
					}
				})
			}
		})
	}
}

// runCategory runs the tests of a folder, as many at a time as there are processors.
func runCategory(t *testing.T, dir string, paths []string, reasons []*reason) *tally {
	var mu sync.Mutex
	total := &tally{all: len(paths), left: map[string]int{}}
	e := engineFor(t)
	work := make(chan string)
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			r := &standardRunner{dir: dir, e: e, bases: map[string]*snapshot{}}
			defer r.close()
			for path := range work {
				why, err := runAndExplain(t.Context(), r, path, reasons, &mu)
				mu.Lock()
				switch {
				case why != "":
					total.left[why]++
				case err != nil:
					t.Errorf("%s: %v", path, err)
				default:
					total.passed++
				}
				mu.Unlock()
			}
		})
	}
	for _, path := range paths {
		work <- path
	}
	close(work)
	workers.Wait()
	return total
}

// runAndExplain runs a test, and gives the reason for which it does not pass, if one is known.
func runAndExplain(ctx context.Context, r *standardRunner, path string, reasons []*reason, mu *sync.Mutex) (why string, err error) {
	test, err := parseStandardTest(r.dir, path)
	if err != nil {
		return "", err
	}
	for _, reason := range reasons {
		if reason.leavesOut(test) {
			return reason.text, nil
		}
	}
	if err = r.runTest(ctx, test); err == nil {
		return "", nil
	}
	mu.Lock()
	defer mu.Unlock()
	for _, reason := range reasons {
		if reason.listsFailure(path) {
			return reason.text, nil
		}
	}
	return "", err
}

func (s *tally) String() string {
	b := fmt.Sprintf("%d of %d", s.passed, s.all)
	left := sortedKeys(s.left)
	slices.SortStableFunc(left, func(a, b string) int { return cmp.Compare(s.left[b], s.left[a]) })
	for _, text := range left {
		b += fmt.Sprintf("\n\t%d: %s", s.left[text], text)
	}
	return b
}

func readResults(t *testing.T) map[string]string {
	t.Helper()
	results := map[string]string{}
	raw, err := os.ReadFile(filepath.Join(test262Data, "results.txt"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("read the recorded results: %v", err)
	}
	name := ""
	for line := range strings.Lines(string(raw)) {
		line = strings.TrimSuffix(line, "\n")
		if line == "" || line[0] == '#' {
			continue
		}
		if line[0] == '\t' {
			results[name] += "\n" + line
			continue
		}
		var numbers string
		name, numbers, _ = strings.Cut(line, ": ")
		results[name] = numbers
	}
	return results
}

func writeResult(t *testing.T, key, numbers string) {
	t.Helper()
	results := readResults(t)
	results[key] = numbers
	var b strings.Builder
	b.WriteString("# Tests of the standard that pass, by folder, with the reasons for the rest. TestStandard writes this file.\n")
	for _, name := range sortedKeys(results) {
		fmt.Fprintf(&b, "%s: %s\n", name, results[name])
	}
	if err := os.WriteFile(filepath.Join(test262Data, "results.txt"), []byte(b.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}
