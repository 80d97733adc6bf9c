package measure

import (
	"bytes"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
)

// MaxLog is the size of the largest event log in bytes. Firmware reserves 64 to 256 KiB.
const MaxLog = 4 << 20

// Errors of event logs.
var (
	ErrLog       = errors.New("measure: malformed event log")
	ErrLogSize   = errors.New("measure: the event log is too large")
	ErrLogFormat = errors.New("measure: not an event log of TPM 2.0 or TDX")
	ErrAlgorithm = errors.New("measure: the event log lacks the digests of this kind of register")
)

// Kind is a kind of registers.
type Kind string

// The kinds of registers that event logs are about.
const (
	PCR  Kind = "PCR"  // of a TPM, SHA-256
	RTMR Kind = "RTMR" // of a TDX guest, SHA-384
	// NitroPCR is the SHA-384 bank of a TPM, which AWS signs for an EC2 instance.
	NitroPCR Kind = "NitroTPM PCR"
)

// registers is how many of a kind there are.
func (k Kind) registers() int {
	if k == RTMR {
		return 4
	}
	return 24
}

func (k Kind) hash() hash.Hash {
	if k == RTMR || k == NitroPCR {
		return sha512.New384()
	}
	return sha256.New()
}

func (k Kind) sum(parts ...[]byte) []byte {
	h := k.hash()
	for _, part := range parts {
		h.Write(part)
	}
	return h.Sum(nil)
}

func (k Kind) size() int {
	if k == RTMR || k == NitroPCR {
		return sha512.Size384
	}
	return sha256.Size
}

// Event is one entry of a log.
type Event struct {
	Number   int // place in the log, from 1
	Register int
	Type     EventType
	Digest   []byte // that the register was extended with; nil for an entry that extended none
	Data     []byte // what the writer says about the event; it need not be what was hashed

	subject string // of an event that Boot computed
}

// Log is an event log.
type Log struct {
	Kind   Kind
	Events []Event
	// Unchecked says of events that were computed which ones no log of a machine has confirmed yet.
	Unchecked []string
	// NoPhases says of a computed boot that its kernel offers no UEFI variables. systemd then measures none of the Phases.
	NoPhases bool

	locality byte // that started the TPM; the first value of PCR 0
}

// Algorithms of the TPM specification, with the sizes of their digests.
const (
	algSHA256 = 0x0B
	algSHA384 = 0x0C
)

var (
	specID   = []byte("Spec ID Event03\x00")
	locality = []byte("StartupLocality\x00")
)

// reader takes little-endian fields off a log. After the first that is missing, bad is set and all are zero.
type reader struct {
	rest []byte
	bad  bool
}

func (r *reader) take(n uint64) []byte {
	if r.bad || n > uint64(len(r.rest)) {
		r.bad = true
		return nil
	}
	b := r.rest[:n]
	r.rest = r.rest[n:]
	return b
}

func (r *reader) u16() uint16 {
	if b := r.take(2); b != nil {
		return binary.LittleEndian.Uint16(b)
	}
	return 0
}

func (r *reader) u32() uint32 {
	if b := r.take(4); b != nil {
		return binary.LittleEndian.Uint32(b)
	}
	return 0
}

// ParseLog reads a log in the crypto-agile format of the TCG PC Client Platform Firmware Profile, as Linux has it in
// /sys/kernel/security/tpm0/binary_bios_measurements for a TPM, and in /sys/firmware/acpi/tables/data/CCEL for a TDX guest. The unused rest of the
// memory that firmware reserved may follow.
func ParseLog(raw []byte) (*Log, error) { return parseLog(raw, false) }

// ParseNitroLog is like ParseLog, but reads the SHA-384 bank of a TPM. A log does not say whether it is of an EC2 instance.
func ParseNitroLog(raw []byte) (*Log, error) { return parseLog(raw, true) }

func parseLog(raw []byte, nitro bool) (*Log, error) {
	if len(raw) > MaxLog {
		return nil, fmt.Errorf("%w: %d bytes, at most %d are read", ErrLogSize, len(raw), MaxLog)
	}
	if len(raw) == 0 || unused(raw) {
		return nil, fmt.Errorf("%w: it is empty. Some VMs have firmware that writes no log", ErrLogFormat)
	}
	// The first event has the layout of TPM 1.2, and says which digests the others have.
	r := &reader{rest: raw}
	register := r.u32()
	kind, _, data := EventType(r.u32()), r.take(20), []byte(nil)
	data = r.take(uint64(r.u32()))
	switch {
	case r.bad && bytes.Contains(raw[:min(len(raw), 32+len(specID))], specID):
		return nil, fmt.Errorf("%w: it ends within its first event", ErrLogFormat)
	case r.bad || (register >= uint32(PCR.registers()) && !bytes.HasPrefix(data, specID)):
		return nil, fmt.Errorf("%w: it does not begin with an event", ErrLogFormat)
	case kind != evNoAction || !bytes.HasPrefix(data, specID):
		return nil, fmt.Errorf("%w: it does not begin with %q. Logs of TPM 1.2 have no digests that evidence could be compared with", ErrLogFormat, specID[:15])
	}
	sizes, err := digestSizes(data[len(specID):])
	if err != nil {
		return nil, err
	}
	l, alg, lacks := &Log{Kind: PCR}, uint16(algSHA256), "neither SHA-256 for PCRs nor SHA-384 for RTMRs"
	if nitro {
		l.Kind, alg, lacks = NitroPCR, algSHA384, "no SHA-384, which NitroTPM signs"
	} else if _, ok := sizes[algSHA256]; !ok {
		l.Kind, alg = RTMR, algSHA384
	}
	if size, ok := sizes[alg]; !ok || size != l.Kind.size() {
		return nil, fmt.Errorf("%w: it has %s", ErrAlgorithm, lacks)
	}
	for number := 2; len(r.rest) > 0 && !unused(r.rest); number++ {
		e, err := l.event(r, number, sizes, alg)
		if err != nil {
			return nil, err
		}
		if e.Type == evNoAction && e.Register == 0 && len(e.Data) == len(locality)+1 && bytes.HasPrefix(e.Data, locality) {
			l.locality = e.Data[len(locality)]
		}
		l.Events = append(l.Events, e)
	}
	return l, nil
}

// unused reports whether nothing but memory without events follows, which is all zeros or all ones. An event of zeros extends nothing.
func unused(rest []byte) bool {
	return (rest[0] == 0 && len(bytes.TrimLeft(rest, "\x00")) == 0) || (rest[0] == 0xFF && len(bytes.TrimLeft(rest, "\xFF")) == 0)
}

// digestSizes reads the algorithms of the first event, after its signature.
func digestSizes(data []byte) (map[uint16]int, error) {
	r := &reader{rest: data}
	r.take(8) // platform class, version of the specification, size of UINTN
	n := r.u32()
	if n > 16 {
		return nil, fmt.Errorf("%w: %d algorithms", ErrLog, n)
	}
	sizes := make(map[uint16]int, n)
	for range n {
		alg := r.u16()
		sizes[alg] = int(r.u16())
	}
	if r.bad {
		return nil, fmt.Errorf("%w: the first event is truncated", ErrLog)
	}
	return sizes, nil
}

// event reads one event after the first.
func (l *Log) event(r *reader, number int, sizes map[uint16]int, alg uint16) (e Event, err error) {
	fail := func(format string, args ...any) (Event, error) {
		return Event{}, fmt.Errorf("%w: event %d: %s", ErrLog, number, fmt.Sprintf(format, args...))
	}
	register := r.u32()
	e = Event{Number: number, Type: EventType(r.u32())}
	n := r.u32()
	if int64(n) > int64(len(sizes)) {
		return fail("%d digests, %d algorithms are declared", n, len(sizes))
	}
	for range n {
		got := r.u16()
		size, known := sizes[got]
		if !known && !r.bad {
			return fail("a digest of the undeclared algorithm %#x", got)
		}
		if digest := r.take(uint64(size)); got == alg {
			e.Digest = digest
		}
	}
	e.Data = r.take(uint64(r.u32()))
	if r.bad {
		return fail("truncated")
	}
	if e.Type == evNoAction {
		e.Digest = nil
		e.Register = int(min(register, uint32(l.Kind.registers())))
		return e, nil
	}
	if e.Digest == nil {
		return fail("no digest for a %s", l.Kind)
	}
	if l.Kind == RTMR { // the log counts MRTD as 0
		if register == 0 {
			return fail("it claims to extend MRTD, which firmware cannot")
		}
		register--
	}
	if register >= uint32(l.Kind.registers()) {
		return fail("there is no %s %d", l.Kind, register)
	}
	e.Register = int(register)
	return e, nil
}

// start is the value of a register before the first event.
func (l *Log) start(register int) []byte {
	value := make([]byte, l.Kind.size())
	switch {
	case l.Kind != RTMR && register == 0:
		value[len(value)-1] = l.locality
	case l.Kind != RTMR && register >= 17 && register <= 22: // of dynamic launch: ones until there is one
		for i := range value {
			value[i] = 0xFF
		}
	}
	return value
}

// of returns the events that extended a register.
func (l *Log) of(register int) (events []Event) {
	for _, e := range l.Events {
		if e.Digest != nil && e.Register == register {
			events = append(events, e)
		}
	}
	return events
}

// Replay returns the registers that the events lead to. A register without events is not there.
func (l *Log) Replay() map[int][]byte {
	values := make(map[int][]byte)
	for _, e := range l.Events {
		if e.Digest == nil {
			continue
		}
		if values[e.Register] == nil {
			values[e.Register] = l.start(e.Register)
		}
		values[e.Register] = l.Kind.sum(values[e.Register], e.Digest)
	}
	return values
}
