//go:build linux

package packages

import (
	"encoding/json"
	"slices"
	"strconv"
	"testing"
)

// BenchmarkSeal alternates between a package and its language's HTTP client on an open connection, with 1 KiB, and compares the medians.
func BenchmarkSeal(b *testing.B) {
	const target = 1.2
	site := startSite(b)
	for _, language := range packageLanguages {
		b.Run(language, func(b *testing.B) {
			d := site.startDriver(b, language)
			d.call("compare-seals", "1000") // for Node's compiler
			var medians [2]float64
			for b.Loop() {
				if err := json.Unmarshal([]byte(d.call("compare-seals", "2000")), &medians); err != nil {
					b.Fatal(err)
				}
			}
			ratio := medians[1] / medians[0]
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(medians[0]/1e3, "µs/bare")
			b.ReportMetric(medians[1]/1e3, "µs/seal")
			b.ReportMetric(ratio, "ratio")
			if ratio > target {
				b.Errorf("a seal costs %.2f times a bare call, want at most %.1f", ratio, target)
			}
		})
	}
}

// BenchmarkFirstKeys measures the median time from a process's first call of the module testing to its first blob.
func BenchmarkFirstKeys(b *testing.B) {
	const target = 1.0 // seconds
	scripts := map[string]string{
		"python": debianPython + ` -c 'import time, claviger.testing as t; s = time.monotonic(); t.keys().seal("", ""); print(time.monotonic() - s)'`,
		"node": `node --input-type=module -e 'import { keys } from "claviger/testing";
			const s = performance.now(); await (await keys()).seal("", ""); console.log(String((performance.now() - s) / 1000))'`,
	}
	p := newProject(b)
	for _, language := range packageLanguages {
		b.Run(language, func(b *testing.B) {
			var times []float64
			for b.Loop() {
				times = append(times, must(strconv.ParseFloat(p.run(`cd "$PROJECT"; `+scripts[language]), 64))(b))
			}
			slices.Sort(times)
			median := times[len(times)/2]
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(median, "s")
			if median > target {
				b.Errorf("the first keys take %.2f s, want at most %.0f", median, target)
			}
		})
	}
}
