package console

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/pause"
)

const (
	sampleInterval = 5 * time.Second
	chartBars      = 60
	keptSamples    = int64(time.Hour / sampleInterval)
)

// tally is a count of requests, summed over several sources or intervals.
type tally struct {
	Count   uint64 `json:"count"`
	Heard   bool   `json:"heard"`             // at least one source responded; otherwise the count is unknown, not zero
	Partial bool   `json:"partial,omitempty"` // a source or a part of the time is missing from the count
}

func (t *tally) add(o tally) {
	t.Count += o.Count
	t.Heard = t.Heard || o.Heard
	t.Partial = t.Partial || o.Partial || !o.Heard
}

// sample contains one tally for each of the three charts.
type sample struct {
	Releases tally `json:"releases"`
	Calls    tally `json:"calls"`
	Refusals tally `json:"refusals"`
}

// sampleOf adds up all readings. For each reading, the callback returns its contribution, and whether that is known.
func sampleOf(all readings, count func(reading) (c counters, known bool)) (s sample) {
	add := func(list []reading, served, refused *tally) {
		for _, r := range list {
			c, known := count(r)
			served.add(tally{Count: c.served, Heard: known})
			refused.add(tally{Count: c.refused, Heard: known})
		}
	}
	add(all.nodes, &s.Releases, &s.Refusals)
	add(all.log, &s.Releases, &tally{}) // the transparency log records no refusals
	add(all.hosts, &s.Calls, &s.Refusals)
	return s
}

// history contains the samples of the last hour. Daemons keep no history, so it begins when the console starts.
type history struct {
	mu           sync.Mutex
	samples      map[int64]sample // by the number of the interval, counted from 1970
	lastInterval int64            // the most recent interval; the readings below were taken at its end
	readings     readings
}

func intervalOf(t time.Time) int64 { return t.UnixNano() / int64(sampleInterval) }

// record stores the sample of an interval, given the readings at its end. A source counts only if it also responded at the
// beginning of the interval, and has not restarted since. So one bar never contains the requests of a longer period.
func (h *history) record(interval int64, current readings) {
	h.mu.Lock()
	defer h.mu.Unlock()
	// The previous readings serve as the baseline only if they were taken at the end of the preceding interval.
	before := map[string]counters{}
	for _, r := range slices.Concat(h.readings.nodes, h.readings.hosts, h.readings.log) {
		if r.err == nil && h.lastInterval == interval-1 {
			before[r.source] = r.counters
		}
	}
	if h.samples == nil {
		h.samples = map[int64]sample{}
	}
	h.samples[interval] = sampleOf(current, func(r reading) (counters, bool) {
		b, ok := before[r.source]
		if !ok || r.err != nil {
			return counters{}, false
		}
		wasReset := r.epoch != b.epoch || r.served < b.served || r.refused < b.refused
		if wasReset {
			return counters{}, false
		}
		return counters{served: r.served - b.served, refused: r.refused - b.refused}, true
	})
	// Drop samples that are too old, or lie in the future.
	maps.DeleteFunc(h.samples, func(i int64, _ sample) bool { return i <= interval-keptSamples || i > interval })
	h.lastInterval = interval
	h.readings = current
}

// activity is the data of the charts.
type activity struct {
	Start      time.Time `json:"start"` // of the first bar
	BarSeconds int64     `json:"bar_seconds"`
	Bars       []sample  `json:"bars"`
	Totals     sample    `json:"totals"` // since the daemons started
	Nodes      int       `json:"nodes"`  // how many admin addresses of nodes are polled
	Hosts      int       `json:"hosts"`  // the same for function hosts
}

// buildChart returns the bars up to now, with perBar samples in each.
func (h *history) buildChart(now time.Time, perBar int64) activity {
	h.mu.Lock()
	defer h.mu.Unlock()
	end := intervalOf(now) - 1   // the last interval that has ended
	if h.lastInterval == end-1 { // the readings for that interval are still being taken
		end--
	}
	// Bars begin at multiples of perBar. first is the first interval of the leftmost bar.
	lastBar := end / perBar
	first := (lastBar - chartBars + 1) * perBar
	a := activity{
		Start:      time.Unix(0, first*int64(sampleInterval)).UTC(),
		BarSeconds: perBar * int64(sampleInterval/time.Second),
		Bars:       make([]sample, chartBars),
		Nodes:      len(h.readings.nodes),
		Hosts:      len(h.readings.hosts),
	}
	for i := first; i <= end; i++ {
		bar := &a.Bars[(i-first)/perBar]
		s := h.samples[i]
		bar.Releases.add(s.Releases)
		bar.Calls.add(s.Calls)
		bar.Refusals.add(s.Refusals)
	}
	a.Totals = sampleOf(h.readings, func(r reading) (counters, bool) { return r.counters, r.err == nil })
	return a
}

// keepSampling reads the counters at the end of each interval, even while no page is open.
func (r *consoleReader) keepSampling(ctx context.Context) {
	for first := true; ; first = false {
		now := time.Now()
		sampleCtx, cancel := context.WithTimeout(ctx, sampleInterval-time.Second)
		all := r.readCounters(sampleCtx)
		cancel()
		interval := intervalOf(now) - 1 // the interval that has just ended
		if first {
			// The first readings provide the totals at once, but were not taken at the end of an interval. Dating them
			// back keeps the next sample from using them as its baseline.
			interval--
		}
		r.history.record(interval, all)
		r.updateObserved(func(s *observations) { s.nodes = all.nodes })
		next := time.Unix(0, (intervalOf(time.Now())+1)*int64(sampleInterval))
		if pause.For(ctx, time.Until(next)+10*time.Millisecond) != nil { // the margin allows for drift between timers and the wall clock
			return
		}
	}
}

// getActivity returns the charts of the last five minutes, or of the last hour with ?span=hour.
func (r *consoleReader) getActivity(req *http.Request) (any, error) {
	perBar := int64(1)
	if req.URL.Query().Get("span") == "hour" {
		perBar = keptSamples / chartBars
	}
	return r.history.buildChart(time.Now(), perBar), nil
}
