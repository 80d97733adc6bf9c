package engine

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/ratiotest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// cpythonFiles are the parts of CPython's folder Lib that its six tests need.
var cpythonFiles = regexp.MustCompile(`^test/(__init__\.py|(support|test_json|decimaltestdata)/.*|(test_(re|decimal|datetime|statistics|csv)|re_tests|datetimetester|pickletester|picklecommon)\.py)$`)

// TestCPythonsOwnTests runs six of CPython's test suites, from the patched source tree that deploy/python/build leaves behind.
func TestCPythonsOwnTests(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	lib := os.DirFS(filepath.Join(pythontest.Folder(t), "python-build", "tree", "python3.13", "Lib"))
	main, err := os.ReadFile("testdata/python/cpython.py")
	if err != nil {
		t.Fatal(err)
	}
	files := map[string][]byte{"main.py": main}
	if err := fs.WalkDir(lib, "test", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && cpythonFiles.MatchString(name) {
			files[name], err = fs.ReadFile(lib, name)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	p, err := tryPython(t, Limits{}, files)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"json", "re", "decimal", "datetime", "statistics", "csv"} {
		t.Run(name, func(t *testing.T) {
			var r struct {
				Ran     int
				Failed  []string
				Skipped map[string]int
			}
			if err := json.Unmarshal([]byte(mustCall(t, p, "run", `["test_`+name+`"]`, steadyHost{newHost()})), &r); err != nil {
				t.Fatal(err)
			}
			passed := r.Ran - len(r.Failed)
			for _, n := range r.Skipped {
				passed -= n
			}
			t.Logf("%d passed of %d, %d failed; they skip themselves with %v", passed, r.Ran, len(r.Failed), r.Skipped)
			for _, failure := range r.Failed {
				t.Error(failure)
			}
			if passed < 100 {
				t.Error("too few tests have run")
			}
		})
	}
}

// steadyHost has a real clock. That of testHost jumps by seconds.
type steadyHost struct{ *testHost }

func (steadyHost) Now() time.Time { return time.Now() }

// BenchmarkPython reports how many times the processor time of native CPython a task takes, with the reset of its instance.
func BenchmarkPython(b *testing.B) {
	const file = "testdata/python/tasks.py"
	source, err := os.ReadFile(file)
	if err != nil {
		b.Fatal(err)
	}
	p := loadPythonCode(b, string(source))
	native := exec.CommandContext(b.Context(), filepath.Join(pythontest.Folder(b), "python-build", "native"), "-I", file)
	in, _ := native.StdinPipe() // a failure shows at the start
	pipe, _ := native.StdoutPipe()
	if err := native.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = native.Wait() }) // the context has ended it
	out := bufio.NewReader(pipe)
	for _, task := range []string{"loop", "recursion", "codec", "sort", "regexp"} {
		b.Run(task, func(b *testing.B) {
			var ratios []float64
			for b.Loop() {
				var want string
				var theirs time.Duration
				fmt.Fprintln(in, task)
				if _, err := fmt.Fscanln(out, &want, &theirs); err != nil {
					b.Fatal(err)
				}
				start := ratiotest.CPU()
				if got := mustCall(b, p, task, "[]", newHost()); got != want {
					b.Fatalf("got %s, and native Python %s", got, want)
				}
				ratios = append(ratios, float64(ratiotest.CPU()-start)/float64(theirs))
			}
			slices.Sort(ratios)
			b.ReportMetric(ratios[len(ratios)/2], "times-native")
		})
	}
	b.Run("nothing", func(b *testing.B) {
		start := ratiotest.CPU()
		for b.Loop() {
			mustCall(b, p, "nothing", "[]", newHost())
		}
		b.ReportMetric(float64((ratiotest.CPU()-start).Microseconds())/float64(b.N), "cpu-µs/call")
		b.ReportMetric(float64(p.Size())/(1<<20), "MiB-snapshot")
	})
}
