package tdxguest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/tsm"
)

// ErrQuote is returned when what the kernel calls a quote is not a TDX quote over
// the data that was asked for.
var ErrQuote = errors.New("tdxguest: malformed quote from the kernel")

// ErrOtherTD is returned when the host answers with a quote of another trust
// domain. The host sees the report data, and can have a TD of its own make a
// genuine quote over them. With that one, this TD would ask for the keys of the
// host's code, and encrypt with them.
var ErrOtherTD = errors.New("tdxguest: the quote belongs to another trust domain: the host has substituted it")

// maxExtended bounds the quotes during which the RTMRs are extended. Programs of
// this TD may do that at any time.
const maxExtended = 5

var errExtended = errors.New("tdxguest: no quote matches this trust domain's measurements: either a program " +
	"keeps extending an RTMR, or the host has substituted the quotes")

// TEE is the trust domain that this process runs in. Only Open makes one that
// works. It is safe for concurrent use.
type TEE struct {
	reports tsm.Reports
	device  *queue.Device // it makes one quote at a time
}

var _ enclave.TEE = (*TEE)(nil)

// provider is the kernel's driver for TDX.
var provider = tsm.Provider{Name: "tdx_guest", Module: "tdx_guest", Guest: "Intel TDX guest", Flag: tsm.TDXFlag}

// Open returns the TEE of this machine. Outside a TD, and in one whose kernel
// cannot make quotes, it fails with enclave.ErrUnsupported and says what is missing.
func Open() (*TEE, error) { return OpenOn(tsm.Linux{}) }

// OpenOn is Open for another kernel than that of this process. It is for packages
// of this module.
func OpenOn(k tsm.Kernel) (*TEE, error) {
	t := &TEE{reports: tsm.Reports{Kernel: k, Provider: provider}, device: queue.New(1)}
	err := t.reports.Probe()
	if err == nil {
		_, err = t.report([64]byte{})
	}
	if err != nil {
		return nil, fmt.Errorf("tdxguest: %w: %w", enclave.ErrUnsupported, err)
	}
	return t, nil
}

const (
	// device gives reports that the TDX module makes, without the host.
	device = "/dev/tdx_guest"
	// getReport is TDX_CMD_GET_REPORT0 of linux/tdx-guest.h: _IOWR('T', 1, struct tdx_report_req).
	getReport = 0xc4405401
)

// report returns a TDREPORT_STRUCT. The host cannot answer for the TDX module.
func (t *TEE) report(reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	request := make([]byte, len(reportData)+reportSize) // struct tdx_report_req
	copy(request, reportData[:])
	if err := t.reports.Kernel.Ioctl(device, getReport, request); err != nil {
		return nil, &tsm.Fault{Need: tsm.NeedDevice, Err: err, Remedy: "it needs the device " + device + " to detect quotes that the host has substituted; in a systemd unit with " +
			"PrivateDevices=, grant access with BindPaths= and DeviceAllow="}
	}
	return request[len(reportData):], nil
}

// Kind returns enclave.TDX.
func (*TEE) Kind() enclave.Kind { return enclave.TDX }

// Quote returns a TDX quote of version 4 or 5 over reportData. It takes Linux a
// second, and one is made at a time: others wait for their turn, without a thread.
// The kernel cannot be interrupted: a caller whose ctx ends returns at once, and
// the next turn begins when the kernel is done.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.device == nil {
		return nil, fmt.Errorf("tdxguest: %w: use Open", enclave.ErrUnsupported)
	}
	before, err := t.report(reportData)
	if err != nil {
		return nil, fmt.Errorf("tdxguest: report: %w", err)
	}
	for range maxExtended {
		raw, err := queue.Take(ctx, t.device, func() ([]byte, error) { return t.reports.Make(ctx, reportData[:], maxQuote) })
		if err != nil {
			return nil, fmt.Errorf("tdxguest: quote: %w", trouble(err))
		}
		if len(bytes.Trim(raw, "\x00")) == 0 { // the kernel has an answer, and no quote is in it
			return nil, noService(fmt.Errorf("%w: it is empty", ErrQuote))
		}
		if raw[0] >= cborArray {
			return nil, &tsm.Fault{Need: tsm.NeedQuote, Err: fmt.Errorf("%w: it is in CBOR", ErrQuote),
				Remedy: "this host's TDX module signs quotes itself (DICE), which is not supported yet; configure the host to use Intel's quoting enclave through qgsd"}
		}
		quote, err := check(raw, reportData)
		if err != nil {
			return nil, err
		}
		after, err := t.report(reportData)
		switch {
		case err != nil:
			return nil, fmt.Errorf("tdxguest: report: %w", err)
		case SameTD(quote, before) || SameTD(quote, after):
			return quote, nil
		case bytes.Equal(identityOf(before), identityOf(after)):
			return nil, ErrOtherTD
		}
		before = after // the quote may be of a state in between
	}
	return nil, errExtended
}

// noService says what can be done about a host that makes no quotes.
func noService(err error) error {
	return &tsm.Fault{Need: tsm.NeedQuote, Err: err,
		Remedy: "the host's quote generation service failed or did not respond; on the host, check qgsd, its log and its vsock, and give QEMU a quote-generation-socket"}
}

// trouble says where to look, if an error of the kernel tells.
func trouble(err error) error {
	switch {
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.EIO):
		return noService(err)
	case tsm.Busy(err):
		return &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: "the device stayed busy; another process in this guest may be requesting quotes continuously"}
	}
	return err
}

// SealingKey fails with enclave.ErrUnsupported: TDX has no sealing key.
func (*TEE) SealingKey(_ context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	return secret.Key{}, fmt.Errorf("tdxguest: %w: TDX has no sealing key; get a key from the key cluster", enclave.ErrUnsupported)
}

// Layout of TDX quotes (Intel TDX DCAP Quoting Library API, appendix A.3), in bytes.
const (
	maxQuote       = 64 << 10
	headerSize     = 48
	descriptorSize = 6 // version 5: body type and size
	body10Size     = 584
	body15Size     = 648
	reportDataAt   = 520 // in every body
	teeTypeTDX     = 0x81
	bodyExSize     = 885  // with an instance id
	cborArray      = 0x80 // and tags are above; a quote begins with its version
)

// Both a quote's body and a TDREPORT_STRUCT (Intel TDX Module ABI) have
// ATTRIBUTES, XFAM, MRTD, MRCONFIGID, MROWNER, MROWNERCONFIG and the four RTMRs
// in a row.
const (
	reportSize     = 1024
	identitySize   = 8 + 8 + 8*48
	identityQuote  = 120 // in a quote's body
	identityReport = 512 // in a report
)

// identityOf is that part of a report, nil if the report has another size.
func identityOf(report []byte) []byte {
	if len(report) != reportSize {
		return nil
	}
	return report[identityReport:][:identitySize]
}

// SameTD reports whether a well-formed TD quote is of the TD that made a TDREPORT_STRUCT.
func SameTD(quote, report []byte) bool {
	body := headerSize
	if binary.LittleEndian.Uint16(quote) == 5 {
		body += descriptorSize
	}
	return bytes.Equal(quote[body+identityQuote:][:identitySize], identityOf(report))
}

// check bounds raw and returns the quote in it, which must bind reportData. The
// quote generation service may answer in a fixed buffer: zero bytes behind the
// quote are cut off, anything else there is refused.
func check(raw []byte, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if len(raw) < headerSize+body10Size+4 || len(raw) > maxQuote {
		return nil, fmt.Errorf("%w: %d bytes", ErrQuote, len(raw))
	}
	if tee := binary.LittleEndian.Uint32(raw[4:]); tee != teeTypeTDX {
		return nil, fmt.Errorf("%w: TEE type %#x, want %#x", ErrQuote, tee, teeTypeTDX)
	}
	body, size := headerSize, body10Size
	switch version := binary.LittleEndian.Uint16(raw); version {
	case 4:
	case 5:
		body += descriptorSize
		size = int(min(binary.LittleEndian.Uint32(raw[headerSize+2:]), maxQuote))
		if size == bodyExSize {
			return nil, &tsm.Fault{Need: tsm.NeedQuote, Err: fmt.Errorf("%w: version 5 with body type 4", ErrQuote),
				Remedy: "the host generates quotes with instance ids, for which no verification rules are published; configure its quote generation service for body type 2 or 3"}
		}
		if size != body10Size && size != body15Size {
			return nil, fmt.Errorf("%w: version 5 with a body of %d bytes", ErrQuote, size)
		}
	default:
		return nil, fmt.Errorf("%w: version %d, want 4 or 5", ErrQuote, version)
	}
	end := body + size + 4
	if len(raw) < end {
		return nil, fmt.Errorf("%w: truncated at %d bytes", ErrQuote, len(raw))
	}
	signature := binary.LittleEndian.Uint32(raw[end-4:])
	if uint64(signature) > uint64(len(raw)-end) {
		return nil, fmt.Errorf("%w: %d bytes of signature data declared, %d present", ErrQuote, signature, len(raw)-end)
	}
	end += int(signature)
	if rest := raw[end:]; !bytes.Equal(rest, make([]byte, len(rest))) {
		return nil, fmt.Errorf("%w: %d bytes that are not padding follow it", ErrQuote, len(rest))
	}
	if !bytes.Equal(raw[body+reportDataAt:][:len(reportData)], reportData[:]) {
		return nil, fmt.Errorf("%w: it does not bind the requested report data", ErrQuote)
	}
	return bytes.Clone(raw[:end]), nil
}
