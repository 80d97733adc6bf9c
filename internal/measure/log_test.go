package measure

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// readRecordedRegisters maps the name of each log in testdata to the measurement registers that its machine reported.
func readRecordedRegisters(t testing.TB) map[string]map[int][]byte {
	t.Helper()
	raw, err := os.ReadFile("testdata/registers.json")
	if err != nil {
		t.Fatal(err)
	}
	var texts map[string]map[int]string
	if err := json.Unmarshal(raw, &texts); err != nil {
		t.Fatal(err)
	}
	logs := make(map[string]map[int][]byte)
	for name, registers := range texts {
		logs[name] = make(map[int][]byte)
		for n, text := range registers {
			if logs[name][n], err = hex.DecodeString(text); err != nil {
				t.Fatal(err)
			}
		}
	}
	if len(logs) < 3 {
		t.Fatalf("registers.json lists %d logs, want at least 3", len(logs))
	}
	return logs
}

func readLog(t testing.TB, name string) []byte {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func mustParse(t testing.TB, raw []byte) *Log {
	t.Helper()
	l, err := ParseLog(raw)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestRecordedLogsLeadToTheirRegisters(t *testing.T) {
	t.Parallel()
	for name, want := range readRecordedRegisters(t) {
		l := mustParse(t, readLog(t, name))
		if got := l.Replay(); !maps.EqualFunc(got, want, bytes.Equal) {
			t.Errorf("%s: %s %x, want %x", name, l.Kind, got, want)
		}
		if d, err := l.Explain(want, nil); err != nil || d != nil {
			t.Errorf("%s: Explain = %+v, %v; want no differences", name, d, err)
		}
	}
}

// If a log does not replay to the machine's measurement registers, Explain names the event that differs.
func TestExplainNamesTheEvent(t *testing.T) {
	t.Parallel()
	const pcr = 9
	name := "ubuntu-1804-sev.bin"
	want, good := readRecordedRegisters(t)[name], mustParse(t, readLog(t, name))
	events := good.eventsOf(pcr)
	if len(events) < 4 {
		t.Fatalf("PCR 9 has %d events, want at least 4", len(events))
	}
	third := events[2]
	edit := func(change func([]Event) []Event) *Log {
		l := *good
		l.Events = change(slices.Clone(good.Events))
		return &l
	}
	at := slices.IndexFunc(good.Events, func(e Event) bool { return e.Number == third.Number })
	extra := Event{Number: 1000, Register: pcr, Type: evIPL, Digest: make([]byte, 32), Data: []byte("grub_cmd: something else")}
	replaced := edit(func(e []Event) []Event { e[at].Digest = extra.Digest; return e })
	added := edit(func(e []Event) []Event { return slices.Insert(e, at, extra) })
	missing := edit(func(e []Event) []Event { return slices.Delete(e, at, at+1) })
	longer := edit(func(e []Event) []Event { return append(e, extra) })
	separator := slices.IndexFunc(good.Events, func(e Event) bool { return e.Type == evSeparator && e.Register == 4 })
	lying := edit(func(e []Event) []Event { e[separator].Digest = extra.Digest; return e })

	for _, c := range []struct {
		name           string
		log, other     *Log
		event, instead int // event numbers; 0 for none
		reason         string
	}{
		{"replaced", replaced, good, third.Number, third.Number, "in its place"},
		{"replaced, without another log", replaced, nil, 0, 0, "none of its"},
		{"added", added, good, 1000, 0, "does not have it"},
		{"added, without another log", added, nil, 1000, 0, "without this event"},
		{"missing", missing, good, 0, third.Number, "lacks the event"},
		{"longer", longer, good, 1000, 0, "ends before it"},
		{"longer, without another log", longer, nil, 1000, 0, "before this event"},
		{"shorter", good, longer, 0, 1000, "ends before the event"},
		{"data that were not measured", lying, nil, good.Events[separator].Number, 0, "does not match the measured digest"},
	} {
		w := want
		if c.name == "shorter" {
			w = nil // the expected values come from the other log
		}
		d, err := c.log.Explain(w, c.other)
		if err != nil || len(d) != 1 {
			t.Errorf("%s: Explain = %+v, %v; want one difference", c.name, d, err)
			continue
		}
		number := func(e *Event) int {
			if e == nil {
				return 0
			}
			return e.Number
		}
		if number(d[0].Event) != c.event || number(d[0].Instead) != c.instead || !strings.Contains(d[0].Reason, c.reason) {
			t.Errorf("%s: got event %d instead of %d (%s), want %d instead of %d (%s)", c.name, number(d[0].Event), number(d[0].Instead), d[0].Reason, c.event, c.instead, c.reason)
		}
	}
	// systemd extends PCR 11 with its boot phases after the log ends. Explain reports the phase, not a changed boot.
	var pcr11 []byte
	for _, word := range []string{"enter-initrd", "leave-initrd"} {
		pcr11 = PCR.sum(append(pcr11, make([]byte, 32-len(pcr11))...), PCR.sum([]byte(word)))
	}
	if d, err := good.Explain(map[int][]byte{11: pcr11}, nil); err != nil || len(d) != 1 || d[0].Phase != "leave-initrd" {
		t.Errorf("Explain = %+v, %v; want only the phase leave-initrd", d, err)
	}
	if _, err := good.Explain(nil, mustParse(t, readLog(t, "cos-113-tdx.bin"))); !errors.Is(err, ErrAlgorithm) {
		t.Errorf("logs of two kinds: %v", err)
	}
}

func TestBadLogs(t *testing.T) {
	t.Parallel()
	for name := range readRecordedRegisters(t) {
		raw := readLog(t, name)
		whole := len(mustParse(t, raw).Events)
		for _, n := range []int{0, 1, 4, 8, 31, 32, 40, 60, len(raw) / 2, len(raw) - 1} {
			// A log may end after any event, and nowhere else.
			if l, err := ParseLog(raw[:n]); err == nil && len(l.Events) >= whole {
				t.Errorf("%s: %d of %d bytes: %d events", name, n, len(raw), len(l.Events))
			}
		}
		if _, err := ParseLog(raw[:len(raw)-1]); !errors.Is(err, ErrLog) {
			t.Errorf("%s: truncated: %v", name, err)
		}
		for _, fill := range []byte{0, 0xFF} {
			if l := mustParse(t, append(slices.Clone(raw), bytes.Repeat([]byte{fill}, 4096)...)); len(l.Events) != whole {
				t.Errorf("%s: %d events with padding, %d without", name, len(l.Events), whole)
			}
		}
		if _, err := ParseLog(append(slices.Clone(raw), 1, 2, 3)); !errors.Is(err, ErrLog) {
			t.Errorf("%s: bytes at the end: %v", name, err)
		}
	}
	if _, err := ParseLog(make([]byte, MaxLog+1)); !errors.Is(err, ErrLogSize) {
		t.Errorf("oversized log: got %v, want ErrLogSize", err)
	}
	if _, err := ParseLog([]byte("no log at all, but text that is long enough")); !errors.Is(err, ErrLogFormat) {
		t.Errorf("plain text: got %v, want ErrLogFormat", err)
	}
}

func FuzzParseLog(f *testing.F) {
	for name := range readRecordedRegisters(f) {
		f.Add(readLog(f, name))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		l, err := ParseLog(raw)
		if err != nil {
			return
		}
		for register, value := range l.Replay() {
			if register < 0 || register >= l.Kind.registerCount() || len(value) != l.Kind.digestSize() {
				t.Fatalf("replay gave %s %d = %x, want a valid index and digest size", l.Kind, register, value)
			}
		}
		for _, e := range l.Events {
			_ = e.Subject()
		}
	})
}
