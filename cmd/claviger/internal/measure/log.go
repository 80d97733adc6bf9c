package measure

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/measure"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
)

// replay reads the log, and explains what differs.
func (f *flags) replay(s *cli.Streams, image string) (*view, error) {
	l, err := f.readLog(s, f.log)
	if err != nil {
		return nil, err
	}
	kind := map[measure.Kind]string{measure.PCR: azure, measure.RTMR: tdx, measure.NitroPCR: nitro}[l.Kind]
	if f.kind != "" && f.kind != kind {
		return nil, cli.Usagef("--kind %s: the log records %ss, so its kind is %s", f.kind, l.Kind, kind)
	}
	f.kind = kind
	var good *measure.Log
	switch {
	case f.files(image):
		if good, err = f.boot(s, image); err != nil {
			return nil, err
		}
	case f.goodLog != "":
		if good, err = f.readLog(s, f.goodLog); err != nil {
			return nil, err
		}
	}
	want, err := f.expected(s, l.Kind)
	if err != nil {
		return nil, err
	}
	differences, err := explain(l, want, good)
	if err != nil {
		return nil, err
	}
	v := answer(l, differences, f.events)
	if f.constraint != "" {
		v.Unchecked = append(v.Unchecked, fmt.Sprintf("all of --constraint but its %ss; 'claviger quote verify' checks the rest", l.Kind))
	}
	return v, nil
}

// explain compares the log with the wanted registers and with the good log. Each may be nil.
func explain(l *measure.Log, want map[int][]byte, good *measure.Log) ([]measure.Difference, error) {
	differences, err := l.Explain(want, good)
	if err != nil || want == nil || good == nil {
		return differences, err
	}
	// A log agrees with the evidence of its own machine. That does not make it agree with the image.
	more, err := l.Explain(nil, good)
	for _, d := range more {
		switch i := slices.IndexFunc(differences, func(other measure.Difference) bool { return other.Register == d.Register }); {
		case i < 0:
			differences = append(differences, d)
		case differences[i].Phase != "" && d.Phase == "":
			differences[i] = d
		}
	}
	return differences, err
}

func (f *flags) readLog(s *cli.Streams, name string) (*measure.Log, error) {
	raw, err := readFile(s, name, "event log", measure.MaxLog)
	if err != nil {
		return nil, err
	}
	parse := measure.ParseLog
	if f.kind == nitro {
		parse = measure.ParseNitroLog
	}
	l, err := parse(raw)
	switch {
	case err == nil:
	case files.IsText(raw) && files.KindOf(raw) == "":
		return nil, fmt.Errorf("%s: it is text, as tpm2_eventlog prints it. Give the binary log", name)
	default:
		return nil, refused(name, raw, files.EventLog, err)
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

// expected are the registers of the evidence or constraint, if there is one.
func (f *flags) expected(s *cli.Streams, kind measure.Kind) (want map[int][]byte, err error) {
	switch {
	case f.evidence != "" && f.constraint != "":
		return nil, cli.Usagef("give either --evidence or --constraint")
	case f.evidence != "":
		q, err := readEvidence(s, f.evidence)
		if err != nil {
			return nil, err
		}
		want = quoted(q, kind)
	case f.constraint != "":
		c, err := userinput.ParseConstraint("--constraint", f.constraint)
		if err != nil {
			return nil, err
		}
		want = named(c.String(), kind)
	default:
		return nil, nil
	}
	if len(want) == 0 {
		return nil, cli.Usagef("the log records %ss, but the evidence or constraint has none", kind)
	}
	return want, nil
}

// quoted are the registers that the firmware and the kernel extend.
func quoted(q *attest.Quote, kind measure.Kind) map[int][]byte {
	want := make(map[int][]byte)
	if _, pcrs := q.Azure(); kind == measure.PCR {
		for _, n := range attest.AzureBootPCRs() {
			if value, ok := pcrs[n]; ok {
				want[n] = value
			}
		}
	} else if d := q.Nitro(); kind == measure.NitroPCR && d != nil && d.TPM {
		for _, n := range attest.NitroTPMPCRs() {
			if value, ok := d.PCRs[n]; ok {
				want[n] = value
			}
		}
	} else if kind == measure.RTMR && q.TDX() != nil {
		for n := range q.TDX().Body.RTMR {
			want[n] = q.TDX().Body.RTMR[n][:]
		}
	}
	return want
}

// named are the registers that a constraint names.
func named(constraint string, kind measure.Kind) map[int][]byte {
	const mostRegisters = 24
	want := make(map[int][]byte)
	for token := range strings.FieldsSeq(constraint) {
		name, value, _ := strings.Cut(token, ":")
		raw, err := hex.DecodeString(value)
		for n := range mostRegisters {
			if err == nil && name == tokenName(kind, n) {
				want[n] = raw
			}
		}
	}
	return want
}

// tokenName is the name of a register in a constraint.
func tokenName(kind measure.Kind, n int) string {
	switch {
	case kind != measure.NitroPCR:
		return fmt.Sprintf("%s%d", kind, n)
	case n == 4:
		return "NITROTPM"
	}
	return fmt.Sprintf("NITROTPM_PCR%d", n)
}

// answer puts registers and differences together.
func answer(l *measure.Log, differences []measure.Difference, events bool) *view {
	v := &view{Unchecked: l.Unchecked}
	values := l.Replay()
	for _, d := range differences {
		values[d.Register] = d.Got
	}
	for _, n := range slices.Sorted(maps.Keys(values)) {
		r := showRegister(l, n, values[n], events)
		if i := slices.IndexFunc(differences, func(d measure.Difference) bool { return d.Register == n }); i >= 0 {
			d := differences[i]
			r.Expected, r.Reason, r.Later = hex.EncodeToString(d.Want), d.Reason, d.Phase != ""
			r.Event, r.Instead = shown(d.Event), shown(d.Instead)
		}
		v.Registers = append(v.Registers, r)
	}
	return v
}

func showRegister(l *measure.Log, n int, value []byte, events bool) register {
	r := register{Name: fmt.Sprint("PCR", n), Value: hex.EncodeToString(value)}
	if l.Kind == measure.RTMR {
		r.Name = fmt.Sprint("RTMR", n)
	}
	for _, e := range l.Events {
		if events && e.Digest != nil && e.Register == n {
			r.Events = append(r.Events, *shown(&e))
		}
	}
	return r
}

func shown(e *measure.Event) *event {
	if e == nil {
		return nil
	}
	return &event{Number: e.Number, Type: e.Type.String(), Subject: e.Subject(), Digest: hex.EncodeToString(e.Digest)}
}
