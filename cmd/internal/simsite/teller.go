package simsite

import (
	"encoding/json"
	"fmt"
	"io"
	"time"
)

// Event is one line of the demo's JSON output. Kind is "step", "summary" or "failed".
type Event struct {
	Kind    string   `json:"event"`
	Step    int      `json:"step,omitempty"`
	Title   string   `json:"title,omitempty"`
	Details []string `json:"details,omitempty"`
	Millis  int64    `json:"ms"` // duration of the step; for summary and failed, the time since the start
	Error   string   `json:"error,omitempty"`
}

// Teller prints the progress of the demo, as text or as one JSON event per line.
type Teller struct {
	out   io.Writer
	json  bool
	start time.Time
	last  time.Time
	step  int
	err   error // the first failure to write
}

// NewTeller returns a Teller that starts counting time now.
func NewTeller(out io.Writer, asJSON bool) *Teller {
	now := time.Now()
	return &Teller{out: out, json: asJSON, start: now, last: now}
}

// Step reports a step that has passed. Each detail is one line that describes what the step observed.
func (t *Teller) Step(title string, details ...string) {
	t.step++
	took := time.Since(t.last)
	t.last = time.Now()
	if t.json {
		t.writeEvent(Event{Kind: "step", Step: t.step, Title: title, Details: details, Millis: took.Milliseconds()})
		return
	}
	t.printf("%2d  %-66s %6.2f s\n", t.step, title, took.Seconds())
	for _, d := range details {
		t.printf("      %s\n", d)
	}
}

// Summary reports that all steps have passed.
func (t *Teller) Summary(lines ...string) {
	total := time.Since(t.start)
	if t.json {
		t.writeEvent(Event{Kind: "summary", Details: lines, Millis: total.Milliseconds()})
		return
	}
	t.printf("\nAll %d steps passed in %.1f s:\n", t.step, total.Seconds())
	for _, l := range lines {
		t.printf("  - %s\n", l)
	}
}

// Failed reports the step that has failed. It prints only in JSON mode; otherwise the caller prints the error.
func (t *Teller) Failed(err error) {
	if t.json {
		t.writeEvent(Event{Kind: "failed", Step: t.step + 1, Error: err.Error(), Millis: time.Since(t.start).Milliseconds()})
	}
}

// Err returns the first error that occurred while writing the output, if any.
func (t *Teller) Err() error { return t.err }

func (t *Teller) printf(format string, args ...any) {
	if _, err := fmt.Fprintf(t.out, format, args...); err != nil && t.err == nil {
		t.err = err
	}
}

func (t *Teller) writeEvent(e Event) {
	enc := json.NewEncoder(t.out)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(e); err != nil && t.err == nil {
		t.err = err
	}
}
