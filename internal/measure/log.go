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

// Kind identifies a set of measurement registers and their hash algorithm.
type Kind string

// The kinds of registers that event logs are about.
const (
	PCR  Kind = "PCR"  // of a TPM, SHA-256
	RTMR Kind = "RTMR" // of a TDX guest, SHA-384
	// NitroPCR is the SHA-384 bank of a TPM, which AWS signs for an EC2 instance.
	NitroPCR Kind = "NitroTPM PCR"
)

// registerCount returns the number of registers of this kind.
func (k Kind) registerCount() int {
	if k == RTMR {
		return 4
	}
	return 24
}

func (k Kind) newHash() hash.Hash {
	if k == RTMR || k == NitroPCR {
		return sha512.New384()
	}
	return sha256.New()
}

func (k Kind) sum(parts ...[]byte) []byte {
	h := k.newHash()
	for _, part := range parts {
		h.Write(part)
	}
	return h.Sum(nil)
}

func (k Kind) digestSize() int {
	if k == RTMR || k == NitroPCR {
		return sha512.Size384
	}
	return sha256.Size
}

// Event is one entry of a log.
type Event struct {
	Number   int // position in the log, starting at 1
	Register int
	Type     EventType
	Digest   []byte // what the register was extended with; nil if the entry extended no register
	Data     []byte // the writer's description of the event; it need not be what was hashed

	subject string // set only for events that this package computed
}

// Log is an event log.
type Log struct {
	Kind   Kind
	Events []Event
	// Unchecked contains a warning for each group of computed events that no log of a real machine has confirmed yet.
	Unchecked []string
	// NoPhases is set in a computed log if the kernel offers no UEFI variables. In that case systemd measures no boot
	// phases (see Phases).
	NoPhases bool

	locality byte // the locality that started the TPM, which determines the initial value of PCR 0
}

// Algorithm IDs of the TPM specification.
const (
	algSHA256 = 0x0B
	algSHA384 = 0x0C
)

var (
	specID            = []byte("Spec ID Event03\x00")
	localitySignature = []byte("StartupLocality\x00")
)

// reader consumes little-endian fields from a log. Once a field is missing, it sets truncated and returns only zero
// values.
type reader struct {
	rest      []byte
	truncated bool
}

func (r *reader) take(n uint64) []byte {
	if r.truncated || n > uint64(len(r.rest)) {
		r.truncated = true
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

// ParseLog parses a log in the crypto-agile format of the TCG PC Client Platform Firmware Profile. Linux provides it in
// /sys/kernel/security/tpm0/binary_bios_measurements for a TPM, and in /sys/firmware/acpi/tables/data/CCEL for a TDX
// guest. The events may be followed by the unused rest of the memory that the firmware reserved for the log.
func ParseLog(raw []byte) (*Log, error) { return parseLog(raw, false) }

// ParseNitroLog is like ParseLog, but reads the SHA-384 bank of a TPM. The caller must choose, because a log does not
// show whether it comes from an EC2 instance.
func ParseNitroLog(raw []byte) (*Log, error) { return parseLog(raw, true) }

func parseLog(raw []byte, nitro bool) (*Log, error) {
	if len(raw) > MaxLog {
		return nil, fmt.Errorf("%w: %d bytes, at most %d are read", ErrLogSize, len(raw), MaxLog)
	}
	if len(raw) == 0 || isPadding(raw) {
		return nil, fmt.Errorf("%w: it is empty. Some VMs have firmware that writes no log", ErrLogFormat)
	}
	r := &reader{rest: raw}
	sizes, err := parseFirstEvent(r)
	if err != nil {
		return nil, err
	}

	l := &Log{Kind: PCR}
	alg := uint16(algSHA256)
	missing := "neither SHA-256 for PCRs nor SHA-384 for RTMRs"
	if nitro {
		l.Kind = NitroPCR
		alg = algSHA384
		missing = "no SHA-384, which NitroTPM signs"
		// A log without SHA-256 digests is taken to be that of a TDX guest.
	} else if _, ok := sizes[algSHA256]; !ok {
		l.Kind = RTMR
		alg = algSHA384
	}
	if size, ok := sizes[alg]; !ok || size != l.Kind.digestSize() {
		return nil, fmt.Errorf("%w: it has %s", ErrAlgorithm, missing)
	}

	for number := 2; len(r.rest) > 0 && !isPadding(r.rest); number++ { // event 1 was read above
		e, err := l.parseEvent(r, number, sizes, alg)
		if err != nil {
			return nil, err
		}
		hasLocality := len(e.Data) == len(localitySignature)+1 && bytes.HasPrefix(e.Data, localitySignature)
		if e.Type == evNoAction && e.Register == 0 && hasLocality {
			l.locality = e.Data[len(localitySignature)]
		}
		l.Events = append(l.Events, e)
	}
	return l, nil
}

// parseFirstEvent reads the first event of a log, which has the layout of TPM 1.2 and declares the digests of the other
// events. It returns the digest size of each declared algorithm.
func parseFirstEvent(r *reader) (map[uint16]int, error) {
	const headerSize = 32 // of the four fields before the data
	start := r.rest[:min(len(r.rest), headerSize+len(specID))]
	register := r.u32()
	eventType := EventType(r.u32())
	r.take(20) // the SHA-1 digest
	data := r.take(uint64(r.u32()))
	switch {
	case r.truncated && bytes.Contains(start, specID):
		return nil, fmt.Errorf("%w: it ends within its first event", ErrLogFormat)
	case r.truncated || (register >= uint32(PCR.registerCount()) && !bytes.HasPrefix(data, specID)):
		return nil, fmt.Errorf("%w: it does not begin with an event", ErrLogFormat)
	case eventType != evNoAction || !bytes.HasPrefix(data, specID):
		return nil, fmt.Errorf("%w: it does not begin with %q. Logs of TPM 1.2 have no digests that evidence could be compared with",
			ErrLogFormat, specID[:15]) // without the terminating zero
	}
	return parseDigestSizes(data[len(specID):])
}

// isPadding reports whether the rest of a log, which must not be empty, is unused memory: all zeros or all ones. Skipping
// it loses no measurement, because an event of zeros extends nothing.
func isPadding(rest []byte) bool {
	switch rest[0] {
	case 0:
		return len(bytes.TrimLeft(rest, "\x00")) == 0
	case 0xFF:
		return len(bytes.TrimLeft(rest, "\xFF")) == 0
	}
	return false
}

// parseDigestSizes returns the digest size of each algorithm, from the data that follow the first event's signature.
func parseDigestSizes(data []byte) (map[uint16]int, error) {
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
	if r.truncated {
		return nil, fmt.Errorf("%w: the first event is truncated", ErrLog)
	}
	return sizes, nil
}

// parseEvent reads any event but the first. It keeps only the digest of the algorithm alg.
func (l *Log) parseEvent(r *reader, number int, sizes map[uint16]int, alg uint16) (e Event, err error) {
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
		if !known && !r.truncated {
			return fail("a digest of the undeclared algorithm %#x", got)
		}
		digest := r.take(uint64(size))
		if got == alg {
			e.Digest = digest
		}
	}
	e.Data = r.take(uint64(r.u32()))
	if r.truncated {
		return fail("truncated")
	}

	if e.Type == evNoAction {
		// Such an event extends nothing, so any register number is allowed. It is clamped so that it fits into an int.
		e.Digest = nil
		e.Register = int(min(register, uint32(l.Kind.registerCount())))
		return e, nil
	}
	if e.Digest == nil {
		return fail("no digest for a %s", l.Kind)
	}
	if l.Kind == RTMR { // the log numbers MRTD as 0, and the RTMRs from 1
		if register == 0 {
			return fail("it claims to extend MRTD, which firmware cannot")
		}
		register--
	}
	if register >= uint32(l.Kind.registerCount()) {
		return fail("there is no %s %d", l.Kind, register)
	}
	e.Register = int(register)
	return e, nil
}

// initialValue returns the value of a register before the first event.
func (l *Log) initialValue(register int) []byte {
	value := make([]byte, l.Kind.digestSize())
	switch {
	case l.Kind != RTMR && register == 0:
		value[len(value)-1] = l.locality
	case l.Kind != RTMR && register >= 17 && register <= 22: // these PCRs are all ones until a dynamic launch
		for i := range value {
			value[i] = 0xFF
		}
	}
	return value
}

// eventsOf returns the events that extended a register.
func (l *Log) eventsOf(register int) (events []Event) {
	for _, e := range l.Events {
		if e.Digest != nil && e.Register == register {
			events = append(events, e)
		}
	}
	return events
}

// Replay returns the register values that the events produce. Registers without events are omitted.
func (l *Log) Replay() map[int][]byte {
	values := make(map[int][]byte)
	for _, e := range l.Events {
		if e.Digest == nil {
			continue
		}
		if values[e.Register] == nil {
			values[e.Register] = l.initialValue(e.Register)
		}
		values[e.Register] = l.Kind.sum(values[e.Register], e.Digest)
	}
	return values
}
