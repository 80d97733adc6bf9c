package main

import (
	"bufio"
	"cmp"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/testing/testtier"
)

//go:embed skips.txt
var allowedSkips string

// event is a line of go test -json.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

// report prints a run much as go test does, and checks each skipped test.
type report struct {
	out     io.Writer
	tiers   map[tier][]test
	verbose bool

	logs                               map[test][]string // of tests that have not ended
	seconds                            map[test]float64  // of test functions that have ended
	passed, failed, skipped, elsewhere int
	forgotten                          []error
	causes                             []string // the first lines of each failed test's log
}

func newReport(out io.Writer, tiers map[tier][]test, verbose bool) *report {
	return &report{out: out, tiers: tiers, verbose: verbose, logs: map[test][]string{}, seconds: map[test]float64{}}
}

func (r *report) read(events io.Reader) error {
	for lines := bufio.NewReader(events); ; {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) == nil {
			r.take(e)
		} else {
			fmt.Fprintf(r.out, "%s", line)
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func (r *report) take(e event) {
	t := test{e.Package, e.Test}
	switch {
	case e.Output == "PASS\n" || strings.HasPrefix(e.Output, "=== ") || strings.HasSuffix(e.Output, "[no test files]\n"):
	case e.Test == "" && e.Action == "fail":
		r.printUnfinished(e.Package)
	case e.Test == "":
		fmt.Fprint(r.out, e.Output)
	case e.Action == "output":
		r.logs[t] = append(r.logs[t], e.Output)
	case e.Action == "pass" || e.Action == "fail" || e.Action == "skip":
		r.end(t, e)
	}
}

// printUnfinished prints the logs that a crash or a time-out has left.
func (r *report) printUnfinished(pkg string) {
	for _, t := range slices.SortedFunc(maps.Keys(r.logs), func(a, b test) int { return cmp.Compare(a.name, b.name) }) {
		if t.pkg == pkg {
			fmt.Fprintf(r.out, "--- UNFINISHED: %s\n%s", t, strings.Join(r.logs[t], ""))
			r.addCause(t)
			delete(r.logs, t)
		}
	}
}

// addCause keeps the beginning of a test's log for the end of the report, because a long run buries it.
func (r *report) addCause(t test) {
	const maxLines = 12
	r.causes = append(r.causes, t.String())
	for _, line := range r.logs[t][:min(maxLines, len(r.logs[t]))] {
		r.causes = append(r.causes, "  "+strings.TrimSuffix(line, "\n"))
	}
}

func (r *report) end(t test, e event) {
	log := strings.Join(r.logs[t], "")
	if e.Action == "fail" {
		r.addCause(t)
	}
	delete(r.logs, t)
	if !strings.Contains(t.name, "/") {
		r.seconds[t] = e.Elapsed
	}
	hasRace := strings.Contains(log, "WARNING: DATA RACE") // go test can file the report under another test
	if e.Action == "fail" || e.Action == "pass" && r.verbose || hasRace {
		fmt.Fprint(r.out, log)
	}
	switch e.Action {
	case "pass":
		r.passed++
	case "fail":
		r.failed++
	case "skip":
		r.checkSkip(t, log)
	}
}

func (r *report) checkSkip(t test, log string) {
	function, _, _ := strings.Cut(t.name, "/")
	for later, reason := range map[tier]string{long: testtier.SkipLong, release: testtier.SkipRelease} {
		if !strings.Contains(log, reason) {
			continue
		}
		r.elsewhere++
		if !slices.Contains(r.tiers[later], test{t.pkg, function}) {
			r.forgotten = append(r.forgotten, fmt.Errorf("%s is in no tier: the %s tier does not find its mark; call testtier in the test's body", t, later))
		}
		return
	}
	r.skipped++
	for line := range strings.Lines(allowedSkips) {
		if reason := strings.TrimSpace(line); reason != "" && reason[0] != '#' && strings.Contains(log, reason) {
			fmt.Fprintf(r.out, "skip\t%s: %s\n", t, reason)
			return
		}
	}
	r.forgotten = append(r.forgotten, fmt.Errorf("%s is in no tier: install what it needs, or add its reason to internal/testing/testtier/tier/skips.txt\n%s", t, log))
}

// finish prints the totals. It returns an error for each forgotten test.
func (r *report) finish(wanted []test) error {
	for _, t := range wanted {
		if _, ended := r.seconds[t]; !ended {
			r.forgotten = append(r.forgotten, fmt.Errorf("%s is in no tier: go test did not start it", t))
		}
	}
	slowest := slices.SortedFunc(maps.Keys(r.seconds), func(a, b test) int { return cmp.Compare(r.seconds[b], r.seconds[a]) })
	for _, t := range slowest[:min(20, len(slowest))] {
		if r.seconds[t] >= 3 {
			fmt.Fprintf(r.out, "slow\t%s: %.0f s\n", t, r.seconds[t])
		}
	}
	for _, line := range r.causes {
		fmt.Fprintf(r.out, "failed\t%s\n", line)
	}
	fmt.Fprintf(r.out, "%d in a later tier, %d in no tier\n%d passed, %d failed, %d skipped\n", r.elsewhere, len(r.forgotten), r.passed, r.failed, r.skipped)
	if r.passed+r.failed+r.skipped == 0 {
		return errors.Join(append(r.forgotten, errors.New("no test ran"))...)
	}
	return errors.Join(r.forgotten...)
}
