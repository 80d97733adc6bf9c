package measure

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
)

// Difference describes a register with an unexpected value, and the event that caused it, as far as the logs show.
type Difference struct {
	Register  int
	Got, Want []byte
	// Event is the first event that may be the cause. It is nil if the cause is a missing event, or if no single event
	// can be identified.
	Event *Event
	// Instead is the event at the same position in the other log. It is nil if there is none.
	Instead *Event
	Reason  string
	// Phase is set if the boot was as expected, and the register differs only because systemd has since measured the boot
	// phases up to this one.
	Phase string
}

// The measurement registers into which systemd measures its boot phases.
const (
	phasePCR  = 11
	phaseRTMR = 2
)

// phases are the strings that systemd measures into PCR 11 or RTMR 2, in this order, while a system boots.
var phases = []string{"enter-initrd", "leave-initrd", "sysinit", "ready"}

// Phases returns the boot phases that systemd measures, in their order.
func Phases() []string { return slices.Clone(phases) }

// Start extends the log by the start-up of the operating system: it appends one event for each boot phase that systemd
// measures, up to and including lastPhase, which must be one of Phases. Evidence that is created after that phase contains
// the resulting value of PCR 11. Start is only for the log of a TPM, not for that of a TDX guest.
func (l *Log) Start(lastPhase string) {
	for _, p := range phases[:slices.Index(phases, lastPhase)+1] {
		l.Events = append(l.Events, Event{
			Number:   len(l.Events) + 1,
			Register: phasePCR,
			Type:     evIPL,
			Digest:   l.Kind.sum([]byte(p)),
			subject:  "phase " + p,
		})
	}
}

// maxSearch is the largest number of events in a register for which Explain tries to omit each event in turn. That
// search takes quadratic time.
const maxSearch = 512

// Explain replays the log and compares the result with the register values in want. For each register that differs, it
// identifies the first event that may be the cause.
//
// The parameter other is a log with the expected events, and may be nil. It comes from a known-good machine or from
// Boot.Log. If want is nil, the values that other produces are used instead.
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
			d.Got = l.initialValue(register)
		}
		if bytes.Equal(d.Got, d.Want) {
			continue
		}
		explained := d.explainByPhases(l.Kind)
		if !explained && other != nil {
			otherIsExact := bytes.Equal(expected[register], d.Want)
			explained = d.explainByOtherLog(l.eventsOf(register), other.eventsOf(register), otherIsExact)
		}
		if !explained {
			d.explainByOneEvent(l, l.eventsOf(register))
		}
		differences = append(differences, d)
	}
	return differences, nil
}

// explainByPhases sets Phase and Reason if the boot phases that systemd measures account for the whole difference. It
// reports whether they do.
func (d *Difference) explainByPhases(kind Kind) bool {
	phaseRegister := phasePCR
	if kind == RTMR {
		phaseRegister = phaseRTMR
	}
	if d.Register != phaseRegister {
		return false
	}
	value := d.Got
	for _, phase := range phases {
		value = kind.sum(value, kind.sum([]byte(phase)))
		if bytes.Equal(value, d.Want) {
			d.Phase = phase
			d.Reason = "the boot was as expected, and systemd has measured the phases up to " + phase + " since"
			return true
		}
	}
	return false
}

// explainByOtherLog records the first event in which the two logs differ, and reports whether there is one. If otherIsExact
// is false, the other log does not produce the wanted value either, and the reason says so.
func (d *Difference) explainByOtherLog(events, others []Event, otherIsExact bool) bool {
	at := 0
	for at < len(events) && at < len(others) && bytes.Equal(events[at].Digest, others[at].Digest) {
		at++
	}
	switch {
	case at < len(events) && at < len(others):
		d.Event = &events[at]
		d.Instead = &others[at]
		d.Reason = "the other log has another event in its place"
		switch {
		case at+1 < len(events) && bytes.Equal(events[at+1].Digest, others[at].Digest): // this log has an extra event
			d.Instead = nil
			d.Reason = "the other log does not have it"
		case at+1 < len(others) && bytes.Equal(events[at].Digest, others[at+1].Digest): // the other log has an extra event
			d.Event = nil
			d.Reason = "this log lacks the event"
		}
	case at < len(events):
		d.Event = &events[at]
		d.Reason = "the other log ends before it"
	case at < len(others):
		d.Instead = &others[at]
		d.Reason = "this log ends before the event"
	default:
		return false // the logs agree, and neither produces the wanted value
	}
	if !otherIsExact {
		d.Reason += "; but the other log does not lead to the expected value either"
	}
	return true
}

// explainByOneEvent looks for a single event that explains the difference: one that came after the wanted value was
// reached, one that must be omitted to reach it, or one whose digest does not match its data.
func (d *Difference) explainByOneEvent(l *Log, events []Event) {
	if len(events) == 0 {
		d.Reason = "the log has no event of this register"
		return
	}
	before := make([][]byte, len(events)) // before[i] is the register's value before events[i]
	value := l.initialValue(d.Register)
	for i, e := range events {
		before[i] = value
		if bytes.Equal(value, d.Want) {
			d.Event = &events[i]
			d.Reason = "the register had the expected value before this event, so the event came later or was never extended into it"
			return
		}
		value = l.Kind.sum(value, e.Digest)
	}

	reachesWanted := func(value []byte, rest []Event) bool {
		for _, e := range rest {
			value = l.Kind.sum(value, e.Digest)
		}
		return bytes.Equal(value, d.Want)
	}
	if len(events) <= maxSearch {
		for i := range events {
			if reachesWanted(before[i], events[i+1:]) {
				d.Event = &events[i]
				d.Reason = "the register would have the expected value without this event"
				return
			}
		}
	}

	for i, e := range events {
		data := e.hashedData()
		if data == nil || bytes.Equal(l.Kind.sum(data), e.Digest) {
			continue
		}
		d.Event = &events[i]
		d.Reason = "its data does not match the measured digest"
		return
	}
	d.Reason = fmt.Sprintf("none of its %d events explains the difference alone; compare with the log of a known-good machine", len(events))
}
