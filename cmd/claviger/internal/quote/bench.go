package quote

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// BenchCommand returns 'claviger bench' with its subcommands.
func BenchCommand(s *cli.Streams) *cobra.Command {
	return cli.Group("bench", "Run benchmarks on this machine", benchVerifyCommand(s))
}

// benchCase is one operation to measure. The first case of a list is the floor: a single signature check, against which the
// other cases are compared.
type benchCase struct {
	name         string
	checks       int          // the number of signature checks that the operation cannot avoid
	targetRatio  float64      // the design's upper limit for measurement.Ratio; 0 for none
	targetAllocs int          // the design's upper limit for allocations; 0 for none
	run          func() error // performs the operation once, on one core
}

// measurement is the result for one case. A ratio is the case's time divided by the time of its unavoidable signature checks.
// Both times come from the same round, so that background load or a change of the CPU's clock rate affects them equally.
type measurement struct {
	Name        string  `json:"name"`
	Median      int64   `json:"median_ns"`
	Checks      int     `json:"checks"`
	Floors      float64 `json:"floors"`                 // the median time as a multiple of the floor's
	Ratio       float64 `json:"ratio"`                  // median over the rounds
	RatioLow    float64 `json:"ratio_low"`              // first quartile
	RatioHigh   float64 `json:"ratio_high"`             // third quartile
	Reach       float64 `json:"reach,omitempty"`        // benchCase.targetRatio
	Allocs      float64 `json:"allocs"`                 // heap allocations per run
	AllocsReach int     `json:"allocs_reach,omitempty"` // benchCase.targetAllocs
	Bytes       float64 `json:"bytes"`                  // bytes allocated per run
}

const (
	batchTime = 4 * time.Millisecond // how long one case runs in one round
	maxBatch  = 100                  // the most runs of one case in one round
	minRounds = 3                    // even if they exceed the budget
	maxRounds = 1000
)

// measureCases runs the cases in alternation until the budget is used up. It returns a measurement for each case, and the
// number of rounds.
func measureCases(ctx context.Context, cases []benchCase, budget time.Duration) ([]measurement, int, error) {
	rounds := make([][]float64, len(cases)) // by case and round: nanoseconds per run
	batch := make([]int, len(cases))        // by case: the number of runs in one round
	for i := range cases {
		if _, err := timeRuns(&cases[i], 1); err != nil { // warm up
			return nil, 0, err
		}
		once, err := timeRuns(&cases[i], 1)
		if err != nil {
			return nil, 0, err
		}
		runsThatFit := int(float64(batchTime) / max(once, 1)) // max avoids a division by zero on a coarse clock
		batch[i] = min(runsThatFit+1, maxBatch)
	}

	end := time.Now().Add(budget)
	n := 0
	for ; n < maxRounds && (n < minRounds || time.Now().Before(end)); n++ {
		for i := range cases {
			if err := ctx.Err(); err != nil {
				return nil, 0, err
			}
			// Collect the previous case's garbage, so that this case is not charged for it. Then run once without timing, to refill
			// the CPU caches that the collection has emptied.
			runtime.GC()
			if _, err := timeRuns(&cases[i], 1); err != nil {
				return nil, 0, err
			}
			each, err := timeRuns(&cases[i], batch[i])
			if err != nil {
				return nil, 0, err
			}
			rounds[i] = append(rounds[i], each)
		}
	}

	out := make([]measurement, len(cases))
	for i := range cases {
		out[i] = summarizeRounds(&cases[i], rounds[i], rounds[0]) // case 0 is the floor
		var err error
		out[i].Allocs, out[i].Bytes, err = countAllocations(&cases[i])
		if err != nil {
			return nil, 0, err
		}
	}
	return out, n, nil
}

// timeRuns runs a case n times, and returns the mean time of a run in nanoseconds.
func timeRuns(c *benchCase, n int) (float64, error) {
	start := time.Now()
	for range n {
		if err := c.run(); err != nil {
			return 0, err
		}
	}
	return float64(time.Since(start)) / float64(n), nil
}

// summarizeRounds compares the times of a case with those of the floor, round by round.
func summarizeRounds(c *benchCase, times, floor []float64) measurement {
	ratios := make([]float64, len(times))
	for i := range times {
		ratios[i] = times[i] / floor[i]
	}
	slices.Sort(ratios)
	checks := float64(c.checks)
	return measurement{
		Name:        c.name,
		Median:      int64(quartile(slices.Sorted(slices.Values(times)), median)),
		Checks:      c.checks,
		Floors:      quartile(ratios, median),
		Ratio:       quartile(ratios, median) / checks,
		RatioLow:    quartile(ratios, lowerQuartile) / checks,
		RatioHigh:   quartile(ratios, upperQuartile) / checks,
		Reach:       c.targetRatio,
		AllocsReach: c.targetAllocs,
	}
}

// Arguments for quartile.
const (
	lowerQuartile = 1
	median        = 2
	upperQuartile = 3
)

// quartile returns the q-th quartile of sorted values.
func quartile(sorted []float64, q int) float64 { return sorted[(len(sorted)-1)*q/4] }

// countAllocations returns the mean number and size of the allocations of one run. It uses the counters of the whole process,
// whose other goroutines are idle at this point.
func countAllocations(c *benchCase) (count, bytes float64, err error) {
	const runs = 16
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range runs {
		if err := c.run(); err != nil {
			return 0, 0, err
		}
	}
	runtime.ReadMemStats(&after)
	return float64(after.Mallocs-before.Mallocs) / runs, float64(after.TotalAlloc-before.TotalAlloc) / runs, nil
}

// scaling describes how the throughput of one case grows with the number of cores.
type scaling struct {
	Name  string  `json:"name"`
	Cores int     `json:"cores"`
	One   float64 `json:"one_per_second"`  // on one core, in its best window
	All   float64 `json:"all_per_second"`  // on all cores, in their best window
	Best  float64 `json:"best"`            // All divided by One: the speedup when nothing else uses the cores
	Ratio float64 `json:"ratio"`           // the median speedup over pairs of windows
	Reach float64 `json:"reach,omitempty"` // the design's lower limit for the speedup on two cores
}

// measureScaling measures a case alternately on one core and on all cores, until the budget is used up.
func measureScaling(ctx context.Context, c *benchCase, budget time.Duration) (scaling, error) {
	out := scaling{Name: c.name, Cores: runtime.GOMAXPROCS(0)}
	var ratios []float64
	end := time.Now().Add(budget)
	for n := 0; n < maxRounds && (n < minRounds || time.Now().Before(end)); n++ {
		if err := ctx.Err(); err != nil {
			return out, err
		}
		one, err := measureRate(c, 1)
		if err != nil {
			return out, err
		}
		all, err := measureRate(c, out.Cores)
		if err != nil {
			return out, err
		}
		out.One = max(out.One, one)
		out.All = max(out.All, all)
		ratios = append(ratios, all/one)
	}
	slices.Sort(ratios)
	out.Best = out.All / out.One
	out.Ratio = quartile(ratios, median)
	return out, nil
}

// measureRate returns the runs per second of a case on the given number of goroutines. For a warm verification, the window is
// about a millisecond. That is long compared with starting a goroutine, and short enough to fit between bursts of other load.
func measureRate(c *benchCase, workers int) (float64, error) {
	const runsPerWorker = 12
	failures := make(chan error, workers)
	start := time.Now()
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for range runsPerWorker {
				if err := c.run(); err != nil {
					failures <- err
					return
				}
			}
		})
	}
	wg.Wait()
	elapsed := time.Since(start)
	select {
	case err := <-failures:
		return 0, err
	default:
		return float64(workers*runsPerWorker) / elapsed.Seconds(), nil
	}
}
