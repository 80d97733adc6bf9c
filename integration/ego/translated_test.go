//go:build linux && amd64 && aot

package ego

import (
	"bufio"
	_ "embed"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// With the tag aot, all tests of this package run a guest that has the translated JavaScript engine.
func init() { guestTags += ",aot" }

// scriptGuest is a process that runs 'egoguest script'.
type scriptGuest struct {
	t       testing.TB
	pid     int
	in      io.Writer
	out     *bufio.Scanner
	process processtest.Process
}

// startScript starts a binary under EGo's limits, or outside of them.
func startScript(t testing.TB, binary string, confined, translated bool, args ...string) *scriptGuest {
	t.Helper()
	g := &scriptGuest{t: t}
	cmd := exec.Command(binary, append([]string{"script"}, args...)...)
	g.process.Cmd = cmd
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, guestOut, err := os.Pipe() // Cmd.Wait would close a StdoutPipe before its last line is read
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { out.Close() })
	cmd.Stdout = guestOut
	err = g.process.StartWith(func() error {
		defer guestOut.Close()
		if !confined {
			return cmd.Start()
		}
		_, err := launchGuest(t, cmd, host{})
		return err
	})
	skipOrFail(t, err, g.process.Output())
	t.Cleanup(g.process.Kill)
	g.pid = cmd.Process.Pid
	g.in = in
	g.out = bufio.NewScanner(out)
	if got, want := g.readLine(), fmt.Sprint("translated: ", translated); got != want {
		t.Fatalf("the guest printed %q, want %q", got, want)
	}
	return g
}

func (g *scriptGuest) readLine() string {
	g.t.Helper()
	if !g.out.Scan() {
		g.t.Fatalf("the guest has ended: %s", g.process.Output())
	}
	return g.out.Text()
}

// callFunction calls a function of the script, and returns the next line that the guest prints.
func (g *scriptGuest) callFunction(function string) string {
	g.t.Helper()
	if _, err := fmt.Fprintln(g.in, function); err != nil {
		g.t.Fatal(err)
	}
	return g.readLine()
}

// processorTime reads the guest's clock from outside. Inside EGo's limits, clocks are coarse.
func (g *scriptGuest) processorTime() time.Duration {
	g.t.Helper()
	var used unix.Timespec
	if err := unix.ClockGettime(int32(^g.pid<<3|2), &used); err != nil { // as clock_getcpuclockid(3) makes the id
		g.t.Fatal(err)
	}
	return time.Duration(used.Nano())
}

// The translated engine survives hostile scripts under EGo's limits, where any signal kills the process and goroutines are not preempted.
func TestTranslatedHostileCode(t *testing.T) {
	t.Parallel()
	testtier.Long(t)
	const source = `
		export function deep() { const f = (n) => n ? 1 + f(n - 1) : 0; return f(1500) }
		export function recursion() { return recursion() + 1 }
		export function parser() { return JSON.parse("[".repeat(1e6)) }
		export function memory() { for (const all = []; ; ) all.push(new Uint8Array(1 << 20).fill(1)) }
		export function division() { return [1 / 0 > 0, (-2147483648) % -1, (-(2n ** 63n) / -1n) > 0n] }
		export function divisionByZero() { return 1n / 0n }
		export function endless() { kv.delete("collect"); for (;;); }`
	// These calls must end for a reason other than their deadline, however slow the machine is.
	g := startScript(t, buildGuest(t, guestTags), true, true, source)
	for function, want := range map[string]string{
		"recursion": "call stack", "parser": "recurs", "memory": "memory", "division": "[true,0,true]", "divisionByZero": "RangeError",
	} {
		if got := g.callFunction(function); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %q", function, got, want)
		}
	}
	if got := g.callFunction("deep"); got != "1500" {
		t.Errorf("after the hostile calls, deep() = %s, want 1500", got)
	}

	g = startScript(t, buildGuest(t, guestTags), true, true, "--deadline", "5s", source)
	// A garbage collection stops all goroutines, so it finishes before the deadline only if the loop yields.
	if first, second := g.callFunction("endless"), g.readLine(); first != "collected" || !strings.Contains(second, "time") {
		t.Errorf("an endless loop printed %q and then %q, want a garbage collection and then a timeout", first, second)
	}
	if got := g.callFunction("deep"); got != "1500" {
		t.Errorf("after the endless loop, deep() = %s, want 1500", got)
	}
}

//go:embed testdata/tasks.js
var tasks string

// BenchmarkJavaScript compares the processor time of five tasks in three processes, which take turns: interpreted and translated under
// EGo's limits, and compiled by wazero outside. Each ratio is a median, and has the compiler's time as 1.
func BenchmarkJavaScript(b *testing.B) {
	translated := startScript(b, buildGuest(b, guestTags), true, true, tasks)
	untranslated := buildGuest(b, "ego")
	interpreter := startScript(b, untranslated, true, false, tasks)
	compiler := startScript(b, untranslated, false, false, "--compile", tasks)
	for _, task := range []string{"json", "sort", "regexp", "strings", "numeric"} {
		b.Run(task, func(b *testing.B) {
			want := compiler.callFunction(task)
			measure := func(g *scriptGuest, calls int) float64 {
				before := g.processorTime()
				for range calls {
					if got := g.callFunction(task); got != want || strings.HasPrefix(got, "error") {
						b.Fatalf("the task returned %s, want the compiler's result %s and no error", got, want)
					}
				}
				return (g.processorTime() - before).Seconds() / float64(calls)
			}
			measure(translated, 1) // the first call makes the instance
			metrics := map[string][]float64{}
			for b.Loop() {
				for range 5 {
					compiled := measure(compiler, 20)
					metrics["compiler-ms"] = append(metrics["compiler-ms"], 1000*compiled)
					metrics["translated-ratio"] = append(metrics["translated-ratio"], measure(translated, 20)/compiled)
					metrics["interpreter-ratio"] = append(metrics["interpreter-ratio"], measure(interpreter, 1)/compiled)
				}
			}
			for unit, all := range metrics {
				slices.Sort(all)
				b.ReportMetric(all[len(all)/2], unit)
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}
