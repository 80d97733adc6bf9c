package prediction

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/measure"
)

// machineKinds maps the kind of measurement registers in an event log to the kind of machine.
var machineKinds = map[measure.Kind]string{measure.PCR: azure, measure.RTMR: tdx, measure.NitroPCR: nitro}

// replayLog replays the event log given by --log, and explains each register that differs from its expected value.
func (f *Flags) replayLog(s *cli.Streams, image string) (*view, error) {
	l, err := f.readLog(s, f.log)
	if err != nil {
		return nil, err
	}
	kind := machineKinds[l.Kind]
	if f.kind != "" && f.kind != kind {
		return nil, cli.Usagef("--kind %s: the log records %ss, so its kind is %s", f.kind, l.Kind, kind)
	}
	f.kind = kind

	var good *measure.Log
	switch {
	case f.hasBootFiles(image):
		good, err = f.predictLog(s, image)
	case f.goodLog != "":
		good, err = f.readLog(s, f.goodLog)
	}
	if err != nil {
		return nil, err
	}
	want, err := f.expectedRegisters(s, l.Kind)
	if err != nil {
		return nil, err
	}

	differences, err := findDifferences(l, want, good)
	if err != nil {
		return nil, err
	}
	v := newView(l, differences, f.events)
	if f.constraint != "" {
		v.Unchecked = append(v.Unchecked, fmt.Sprintf("all of --constraint but its %ss; 'claviger quote verify' checks the rest", l.Kind))
	}
	return v, nil
}

// findDifferences compares a log with the expected register values and with a known-good log. Either of those may be nil.
func findDifferences(l *measure.Log, want map[int][]byte, good *measure.Log) ([]measure.Difference, error) {
	differences, err := l.Explain(want, good)
	if err != nil || want == nil || good == nil {
		return differences, err
	}

	// A log always matches the evidence of its own machine, but it may still differ from the image. So also compare it with
	// the good log alone.
	more, err := l.Explain(nil, good)
	for _, d := range more {
		i := slices.IndexFunc(differences, func(other measure.Difference) bool { return other.Register == d.Register })
		switch {
		case i < 0:
			differences = append(differences, d)
		case differences[i].Phase != "" && d.Phase == "":
			differences[i] = d // a real difference replaces one that a later boot phase explains
		}
	}
	return differences, err
}

func (f *Flags) readLog(s *cli.Streams, name string) (*measure.Log, error) {
	raw, err := readFile(s, name, "event log", measure.MaxLog)
	if err != nil {
		return nil, err
	}
	parse := measure.ParseLog
	if f.kind == nitro {
		parse = measure.ParseNitroLog
	}
	l, err := parse(raw)
	if err != nil {
		if files.IsText(raw) && files.KindOf(raw) == "" {
			return nil, fmt.Errorf("%s: it is text, as tpm2_eventlog prints it. Give the binary log", name)
		}
		return nil, describeParseError(name, raw, files.EventLog, err)
	}
	return l, nil
}

func readEvidence(s *cli.Streams, name string) (*attest.Quote, error) {
	raw, err := files.Read(s, name, files.Quote)
	if err != nil {
		return nil, err
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return q, nil
}

// expectedRegisters returns the register values from --evidence or --constraint, or nil if neither is given.
func (f *Flags) expectedRegisters(s *cli.Streams, kind measure.Kind) (want map[int][]byte, err error) {
	switch {
	case f.evidence != "" && f.constraint != "":
		return nil, cli.Usagef("give either --evidence or --constraint")
	case f.evidence != "":
		q, err := readEvidence(s, f.evidence)
		if err != nil {
			return nil, err
		}
		want = registersOfEvidence(q, kind)
	case f.constraint != "":
		c, err := userinput.ParseConstraint("--constraint", f.constraint)
		if err != nil {
			return nil, err
		}
		want = registersOfConstraint(c.String(), kind)
	default:
		return nil, nil
	}
	if len(want) == 0 {
		return nil, cli.Usagef("the log records %ss, but the evidence or constraint has none", kind)
	}
	return want, nil
}

// registersOfEvidence returns the evidence's values for the registers of one kind that the firmware and the kernel extend.
func registersOfEvidence(q *attest.Quote, kind measure.Kind) map[int][]byte {
	want := make(map[int][]byte)
	switch kind {
	case measure.PCR:
		_, pcrs := q.Azure()
		for _, n := range attest.AzureBootPCRs() {
			if value, ok := pcrs[n]; ok {
				want[n] = value
			}
		}
	case measure.NitroPCR:
		if d := q.Nitro(); d != nil && d.TPM {
			for _, n := range attest.NitroTPMPCRs() {
				if value, ok := d.PCRs[n]; ok {
					want[n] = value
				}
			}
		}
	case measure.RTMR:
		if td := q.TDX(); td != nil {
			for n := range td.Body.RTMR {
				want[n] = td.Body.RTMR[n][:]
			}
		}
	}
	return want
}

// registersOfConstraint returns the values that a constraint pins for registers of one kind.
func registersOfConstraint(constraint string, kind measure.Kind) map[int][]byte {
	const maxRegisters = 24
	want := make(map[int][]byte)
	for token := range strings.FieldsSeq(constraint) {
		name, value, _ := strings.Cut(token, ":")
		raw, err := hex.DecodeString(value)
		if err != nil {
			continue
		}
		for n := range maxRegisters {
			if name == tokenName(kind, n) {
				want[n] = raw
			}
		}
	}
	return want
}

// tokenName returns the name that a register has in a constraint.
func tokenName(kind measure.Kind, n int) string {
	switch {
	case kind != measure.NitroPCR:
		return fmt.Sprintf("%s%d", kind, n)
	case n == 4: // PCR 4 measures the boot image, and its token has no suffix
		return "NITROTPM"
	}
	return fmt.Sprintf("NITROTPM_PCR%d", n)
}

// newView returns a view of the registers of a log, with their differences. If listEvents is true, it lists their events
// too.
func newView(l *measure.Log, differences []measure.Difference, listEvents bool) *view {
	v := &view{Unchecked: l.Unchecked}
	values := l.Replay()
	for _, d := range differences {
		values[d.Register] = d.Got
	}
	for _, n := range slices.Sorted(maps.Keys(values)) {
		r := describeRegister(l, n, values[n], listEvents)
		if i := slices.IndexFunc(differences, func(d measure.Difference) bool { return d.Register == n }); i >= 0 {
			d := differences[i]
			r.Expected = hex.EncodeToString(d.Want)
			r.Reason = d.Reason
			r.Later = d.Phase != "" // a later boot phase explains the difference
			r.Event = describeEvent(d.Event)
			r.Instead = describeEvent(d.Instead)
		}
		v.Registers = append(v.Registers, r)
	}
	return v
}

func describeRegister(l *measure.Log, n int, value []byte, listEvents bool) register {
	r := register{Name: fmt.Sprint("PCR", n), Value: hex.EncodeToString(value)}
	if l.Kind == measure.RTMR {
		r.Name = fmt.Sprint("RTMR", n)
	}
	for _, e := range l.Events {
		if listEvents && e.Digest != nil && e.Register == n {
			r.Events = append(r.Events, *describeEvent(&e))
		}
	}
	return r
}

func describeEvent(e *measure.Event) *event {
	if e == nil {
		return nil
	}
	return &event{Number: e.Number, Type: e.Type.String(), Subject: e.Subject(), Digest: hex.EncodeToString(e.Digest)}
}
