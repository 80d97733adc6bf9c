package measure

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
)

// Difference is a register that is not as expected, and the event behind that as far as the logs tell.
type Difference struct {
	Register  int
	Got, Want []byte
	// Event is the first one that can be behind it. It is nil if the log lacks an event, or if nothing singles one out.
	Event *Event
	// Instead is the event that stands in its place in the other log. It is nil if there is none.
	Instead *Event
	Reason  string
	// Phase is not empty if the boot was as expected, and systemd has measured since that the system came up to this phase.
	Phase string
}

// phases are the words that systemd measures one after the other while a system starts: into PCR 11, or RTMR 2.
var phases = []string{"enter-initrd", "leave-initrd", "sysinit", "ready"}

// Phases are the phases of a start that systemd measures, in their order.
func Phases() []string { return slices.Clone(phases) }

// Start adds what systemd measures into PCR 11 while the system starts, up to one of the Phases. Evidence that is made later has that value.
func (l *Log) Start(phase string) {
	for _, p := range phases[:slices.Index(phases, phase)+1] {
		l.Events = append(l.Events, Event{Number: len(l.Events) + 1, Register: 11, Type: evIPL, Digest: l.Kind.sum([]byte(p)), subject: "phase " + p})
	}
}

// maxSearch is up to how many events of a register Explain tries to leave one out. The work grows with the square.
const maxSearch = 512

// Explain compares the registers that the log leads to with those that are wanted, and names for each that differs the first event that can be
// behind it. The other log, of a machine that was as expected or of Boot, may be nil. It says which events were to be expected; without wanted
// registers also which values.
func (l *Log) Explain(want map[int][]byte, other *Log) ([]Difference, error) {
	if other != nil && other.Kind != l.Kind {
		return nil, fmt.Errorf("%w: one log is of %ss, the other of %ss", ErrAlgorithm, l.Kind, other.Kind)
	}
	var expected map[int][]byte
	if other != nil {
		expected = other.Replay()
	}
	if want == nil {
		want = expected
	}
	got := l.Replay()
	var differences []Difference
	for _, register := range slices.Sorted(maps.Keys(want)) {
		d := Difference{Register: register, Got: got[register], Want: want[register]}
		if d.Got == nil {
			d.Got = l.start(register)
		}
		if bytes.Equal(d.Got, d.Want) {
			continue
		}
		if !d.later(l.Kind) && (other == nil || !d.compare(l.of(register), other.of(register), bytes.Equal(expected[register], d.Want))) {
			d.search(l, l.of(register))
		}
		differences = append(differences, d)
	}
	return differences, nil
}

// later reports whether the difference is only what systemd measures after the boot.
func (d *Difference) later(kind Kind) bool {
	if (kind != RTMR && d.Register != 11) || (kind == RTMR && d.Register != 2) {
		return false
	}
	value := d.Got
	for _, phase := range phases {
		if value = kind.sum(value, kind.sum([]byte(phase))); bytes.Equal(value, d.Want) {
			d.Phase, d.Reason = phase, "the boot was as expected, and systemd has measured the phases up to "+phase+" since"
			return true
		}
	}
	return false
}

// compare finds the first event that the logs do not share. exact says that the other log leads to the wanted value.
func (d *Difference) compare(events, others []Event, exact bool) bool {
	at := 0
	for at < len(events) && at < len(others) && bytes.Equal(events[at].Digest, others[at].Digest) {
		at++
	}
	switch {
	case at < len(events) && at < len(others):
		d.Event, d.Instead = &events[at], &others[at]
		d.Reason = "the other log has another event in its place"
		switch {
		case at+1 < len(events) && bytes.Equal(events[at+1].Digest, others[at].Digest):
			d.Instead, d.Reason = nil, "the other log does not have it"
		case at+1 < len(others) && bytes.Equal(events[at].Digest, others[at+1].Digest):
			d.Event, d.Reason = nil, "this log lacks the event"
		}
	case at < len(events):
		d.Event, d.Reason = &events[at], "the other log ends before it"
	case at < len(others):
		d.Instead, d.Reason = &others[at], "this log ends before the event"
	default:
		return false // the logs agree, and the wanted value is of neither
	}
	if !exact {
		d.Reason += "; but the other log does not lead to the expected value either"
	}
	return true
}

// search looks for one event whose absence or other digest explains the value.
func (d *Difference) search(l *Log, events []Event) {
	if len(events) == 0 {
		d.Reason = "the log has no event of this register"
		return
	}
	before := make([][]byte, len(events)) // the register before each event
	value := l.start(d.Register)
	for i, e := range events {
		before[i] = value
		if bytes.Equal(value, d.Want) {
			d.Event, d.Reason = &events[i], "the register had the expected value before this event, so the event came later or was never extended into it"
			return
		}
		value = l.Kind.sum(value, e.Digest)
	}
	leads := func(value []byte, rest []Event) bool {
		for _, e := range rest {
			value = l.Kind.sum(value, e.Digest)
		}
		return bytes.Equal(value, d.Want)
	}
	if len(events) <= maxSearch {
		for i := range events {
			if leads(before[i], events[i+1:]) {
				d.Event, d.Reason = &events[i], "the register would have the expected value without this event"
				return
			}
		}
	}
	for i, e := range events {
		data := e.measured()
		if data == nil || bytes.Equal(l.Kind.sum(data), e.Digest) {
			continue
		}
		d.Event, d.Reason = &events[i], "its data does not match the measured digest"
		return
	}
	d.Reason = fmt.Sprintf("none of its %d events explains the difference alone; compare with the log of a known-good machine", len(events))
}
