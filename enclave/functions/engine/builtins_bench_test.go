//go:build unix

package engine

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"syscall"
	"testing"
)

var builtinFilter = flag.String("builtins.rows", "", "a regular expression for the rows of BenchmarkBuiltinsBesideNode")

const yardstickRow = "ordinary computing"

// rowTimes is the processor time of a row in microseconds, at its size and at ten times that size.
type rowTimes [2]float64

func (r rowTimes) growth() float64 { return r[1] / r[0] }

// BenchmarkBuiltinsBesideNode prints a table of the built-ins, with the furthest from Node first. It measures processor time,
// so other load matters little. Run it with -benchtime 1x.
func BenchmarkBuiltinsBesideNode(b *testing.B) {
	s := loadBuiltinSuite(b)
	s.meter = func() any {
		var usage syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
			b.Errorf("read the processor time: %v", err)
		}
		return (usage.Utime.Nano() + usage.Stime.Nano()) / 1000
	}
	wanted := regexp.MustCompile(*builtinFilter + "|" + yardstickRow)
	rows := slices.DeleteFunc(s.rows, func(r builtinRow) bool { return r.Ours || !wanted.MatchString(r.Name) })
	node := timeRowsInNode(b, s.source, rows)
	ours := map[string]rowTimes{}
	for _, r := range rows {
		var times rowTimes
		s.callHarness(b, &times[0], "timeRow", r.Name, r.Size)
		s.callHarness(b, &times[1], "timeRow", r.Name, 10*r.Size)
		ours[r.Name] = times
	}

	distance := func(name string) float64 { return ours[name][1] / node[name][1] }
	slices.SortFunc(rows, func(x, y builtinRow) int { return cmp.Compare(distance(y.Name), distance(x.Name)) })
	fmt.Printf("%-44s %8s %9s %9s %7s %10s %7s %8s\n", "built-in", "size", "µs", "Node's", "×Node", "×ordinary", "growth", "Node's")
	for _, r := range rows {
		name := r.Name
		fmt.Printf("%-44s %8d %9.0f %9.1f %7.1f %10.1f %7.1f %8.1f\n", name, 10*r.Size, ours[name][1], node[name][1],
			distance(name), distance(name)/distance(yardstickRow), ours[name].growth(), node[name].growth())
	}
	b.ReportMetric(distance(yardstickRow), "ordinary/node")
}

func timeRowsInNode(b *testing.B, source []byte, rows []builtinRow) (times map[string]rowTimes) {
	b.Helper()
	if _, err := exec.LookPath("node"); err != nil {
		b.Skip("there is no node here")
	}
	list, err := json.Marshal(rows)
	if err != nil {
		b.Fatal(err)
	}
	// Without background threads, Node's compiler finishes at the same point however busy the machine is.
	node := exec.CommandContext(b.Context(), "node", "--single-threaded", "--no-warnings", "-")
	node.Stderr = os.Stderr
	node.Stdin = bytes.NewReader(fmt.Appendf(nil, `(async () => { %s
		const times = {};
		for (const { Name, Size } of %s) {
			const larger = await timeRow(Name, 10 * Size);
			times[Name] = [await timeRow(Name, Size), larger];
		}
		console.log(JSON.stringify(times));
	})()`, source, list))
	out, err := node.Output()
	if err != nil {
		b.Fatalf("run the rows in Node: %v", err)
	}
	if err := json.Unmarshal(out, &times); err != nil {
		b.Fatalf("decode Node's times %q: %v", out, err)
	}
	return times
}
