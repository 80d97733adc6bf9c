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
	sampleTime  = 5 * time.Second
	chartBars   = 60
	keptSamples = int64(time.Hour / sampleTime)
)

// tally is what some sources have counted in some time. If none of them is Heard, the count is unknown and not zero.
type tally struct {
	Count   uint64 `json:"count"`
	Heard   bool   `json:"heard"`
	Partial bool   `json:"partial,omitempty"` // the count lacks a source, or a part of the time
}

func (t *tally) add(o tally) {
	t.Count, t.Heard, t.Partial = t.Count+o.Count, t.Heard || o.Heard, t.Partial || o.Partial || !o.Heard
}

// sample has the tallies of the three charts.
type sample struct {
	Releases tally `json:"releases"`
	Calls    tally `json:"calls"`
	Refusals tally `json:"refusals"`
}

// sampleOf adds up the sources. count returns what one of them contributes.
func sampleOf(all readings, count func(reading) (c counters, known bool)) (s sample) {
	add := func(list []reading, served, refused *tally) {
		for _, r := range list {
			c, known := count(r)
			served.add(tally{Count: c.served, Heard: known})
			refused.add(tally{Count: c.refused, Heard: known})
		}
	}
	add(all.nodes, &s.Releases, &s.Refusals)
	add(all.log, &s.Releases, &tally{})
	add(all.hosts, &s.Calls, &s.Refusals)
	return s
}

// history has the samples of the last hour. Daemons keep none, so it begins with this command.
type history struct {
	mu       sync.Mutex
	samples  map[int64]sample // by the number of the interval, counted from 1970
	last     int64            // the interval that ended with the last readings
	readings readings
}

func intervalOf(t time.Time) int64 { return t.UnixNano() / int64(sampleTime) }

// record takes the readings at the end of an interval. A source counts only if it has also answered at the beginning and has not restarted.
// So requests of a longer time never land in one bar.
func (h *history) record(interval int64, now readings) {
	h.mu.Lock()
	defer h.mu.Unlock()
	before := map[string]counters{}
	for _, r := range slices.Concat(h.readings.nodes, h.readings.hosts, h.readings.log) {
		if r.err == nil && h.last == interval-1 {
			before[r.source] = r.counters
		}
	}
	if h.samples == nil {
		h.samples = map[int64]sample{}
	}
	h.samples[interval] = sampleOf(now, func(r reading) (counters, bool) {
		b, ok := before[r.source]
		if !ok || r.err != nil || r.epoch != b.epoch || r.served < b.served || r.refused < b.refused {
			return counters{}, false
		}
		return counters{served: r.served - b.served, refused: r.refused - b.refused}, true
	})
	maps.DeleteFunc(h.samples, func(i int64, _ sample) bool { return i <= interval-keptSamples || i > interval })
	h.last, h.readings = interval, now
}

// activity is the data of the charts.
type activity struct {
	Start      time.Time `json:"start"` // of the first bar
	BarSeconds int64     `json:"bar_seconds"`
	Bars       []sample  `json:"bars"`
	Totals     sample    `json:"totals"` // since the daemons started
	Nodes      int       `json:"nodes"`  // how many admin addresses are asked
	Hosts      int       `json:"hosts"`
}

// chart puts perBar samples into each bar, up to now.
func (h *history) chart(now time.Time, perBar int64) activity {
	h.mu.Lock()
	defer h.mu.Unlock()
	end := intervalOf(now) - 1 // the last interval that has ended
	if h.last == end-1 {       // its readings are under way
		end--
	}
	first := (end/perBar - chartBars + 1) * perBar
	a := activity{
		Start: time.Unix(0, first*int64(sampleTime)).UTC(), BarSeconds: perBar * int64(sampleTime/time.Second),
		Bars: make([]sample, chartBars), Nodes: len(h.readings.nodes), Hosts: len(h.readings.hosts),
	}
	for i := first; i <= end; i++ {
		bar, s := &a.Bars[(i-first)/perBar], h.samples[i]
		bar.Releases.add(s.Releases)
		bar.Calls.add(s.Calls)
		bar.Refusals.add(s.Refusals)
	}
	a.Totals = sampleOf(h.readings, func(r reading) (counters, bool) { return r.counters, r.err == nil })
	return a
}

// sample reads the counters at the end of each interval, also while no page is open.
func (r *consoleReader) sample(ctx context.Context) {
	for first := true; ; first = false {
		now := time.Now()
		asking, cancel := context.WithTimeout(ctx, sampleTime-time.Second)
		all := r.readCounters(asking)
		cancel()
		interval := intervalOf(now) - 1
		if first { // these readings give the totals at once, but they are not of the end of an interval
			interval--
		}
		r.history.record(interval, all)
		r.note(func(s *site) { s.nodes = all.nodes })
		next := time.Unix(0, (intervalOf(time.Now())+1)*int64(sampleTime))
		if pause.For(ctx, time.Until(next)+10*time.Millisecond) != nil { // timers and the wall clock drift
			return
		}
	}
}

// activity answers with the last five minutes, or with ?span=hour the last hour.
func (r *consoleReader) activity(req *http.Request) (any, error) {
	perBar := int64(1)
	if req.URL.Query().Get("span") == "hour" {
		perBar = keptSamples / chartBars
	}
	return r.history.chart(time.Now(), perBar), nil
}
