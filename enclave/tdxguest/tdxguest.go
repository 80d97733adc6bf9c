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

// ErrQuote is returned if the kernel's response is not a TDX quote over the requested data.
var ErrQuote = errors.New("tdxguest: malformed quote from the kernel")

// ErrOtherTD is returned if the host returns a quote of another trust domain. The host sees the report data, and can have a TD
// of its own produce a genuine quote over it. With such a quote, this TD would request the keys of code that the host chose,
// and encrypt with them.
var ErrOtherTD = errors.New("tdxguest: the quote belongs to another trust domain: the host has substituted it")

// maxQuoteAttempts limits how often Quote tries again because an RTMR changed during the attempt. Programs in this TD may
// extend RTMRs at any time.
const maxQuoteAttempts = 5

var errNoMatchingQuote = errors.New("tdxguest: no quote matches this trust domain's measurements: either a program " +
	"keeps extending an RTMR, or the host has substituted the quotes")

// TEE is the trust domain that this process runs in. Create it with Open. It is safe for concurrent use.
type TEE struct {
	reports tsm.Reports
	device  *queue.Device // serializes the requests for quotes
}

var _ enclave.TEE = (*TEE)(nil)

// provider is the kernel's driver for TDX.
var provider = tsm.Provider{Name: "tdx_guest", Module: "tdx_guest", Guest: "Intel TDX guest", Flag: tsm.TDXFlag}

// Open returns the TEE of this machine. Outside a TD, and in one whose kernel
// cannot make quotes, it fails with enclave.ErrUnsupported and says what is missing.
func Open() (*TEE, error) { return OpenOn(tsm.Linux{}) }

// OpenOn is like Open, but uses k instead of the real kernel. It is for packages of this module.
func OpenOn(k tsm.Kernel) (*TEE, error) {
	t := &TEE{reports: tsm.Reports{Kernel: k, Provider: provider}, device: queue.New(1)}
	if err := t.reports.Probe(); err != nil {
		return nil, fmt.Errorf("tdxguest: %w: %w", enclave.ErrUnsupported, err)
	}
	if _, err := t.localReport([64]byte{}); err != nil {
		return nil, fmt.Errorf("tdxguest: %w: %w", enclave.ErrUnsupported, err)
	}
	return t, nil
}

const (
	// device provides reports from the TDX module, without involving the host.
	device = "/dev/tdx_guest"
	// getReport is TDX_CMD_GET_REPORT0 of linux/tdx-guest.h: _IOWR('T', 1, struct tdx_report_req).
	getReport = 0xc4405401
)

// localReport returns a TDREPORT_STRUCT. It comes from the TDX module, so the host cannot forge it.
func (t *TEE) localReport(reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	request := make([]byte, len(reportData)+reportSize) // struct tdx_report_req
	copy(request, reportData[:])
	if err := t.reports.Kernel.Ioctl(device, getReport, request); err != nil {
		return nil, &tsm.Fault{
			Need: tsm.NeedDevice,
			Err:  err,
			Remedy: "it needs the device " + device + " to detect quotes that the host has substituted; in a systemd unit with " +
				"PrivateDevices=, grant access with BindPaths= and DeviceAllow=",
		}
	}
	return request[len(reportData):], nil
}

// Kind returns enclave.TDX.
func (*TEE) Kind() enclave.Kind { return enclave.TDX }

// Quote returns a TDX quote of version 4 or 5 over reportData. Linux needs a second for a quote, and produces one at a time.
// Concurrent callers wait in a queue, without occupying a thread. The kernel cannot be interrupted. So a caller whose ctx ends
// returns at once, but the next caller's request starts only when the kernel has finished.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.device == nil {
		return nil, fmt.Errorf("tdxguest: %w: use Open", enclave.ErrUnsupported)
	}

	// The quote must show the same identity as a local report from just before or just after it.
	before, err := t.localReport(reportData)
	if err != nil {
		return nil, fmt.Errorf("tdxguest: report: %w", err)
	}
	for range maxQuoteAttempts {
		quote, err := t.requestQuote(ctx, reportData)
		if err != nil {
			return nil, err
		}
		after, err := t.localReport(reportData)
		switch {
		case err != nil:
			return nil, fmt.Errorf("tdxguest: report: %w", err)
		case SameTD(quote, before) || SameTD(quote, after):
			return quote, nil
		case bytes.Equal(identityOf(before), identityOf(after)): // no RTMR changed, so nothing explains the mismatch
			return nil, ErrOtherTD
		}
		before = after // an RTMR changed, and the quote may show an intermediate value
	}
	return nil, errNoMatchingQuote
}

// requestQuote gets one quote from the host, and checks its form and report data. It does not check whose quote it is.
func (t *TEE) requestQuote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	raw, err := queue.Take(ctx, t.device, func() ([]byte, error) { return t.reports.Make(ctx, reportData[:], maxQuote) })
	if err != nil {
		return nil, fmt.Errorf("tdxguest: quote: %w", explainKernelError(err))
	}
	if len(bytes.Trim(raw, "\x00")) == 0 { // the kernel reported success, but the host supplied no quote
		return nil, quoteServiceFault(fmt.Errorf("%w: it is empty", ErrQuote))
	}
	if raw[0] >= cborArray {
		return nil, &tsm.Fault{
			Need:   tsm.NeedQuote,
			Err:    fmt.Errorf("%w: it is in CBOR", ErrQuote),
			Remedy: "this host's TDX module signs quotes itself (DICE), which is not supported yet; configure the host to use Intel's quoting enclave through qgsd",
		}
	}
	return extractQuote(raw, reportData)
}

// quoteServiceFault adds the remedy for a host that produces no quotes.
func quoteServiceFault(err error) error {
	return &tsm.Fault{
		Need:   tsm.NeedQuote,
		Err:    err,
		Remedy: "the host's quote generation service failed or did not respond; on the host, check qgsd, its log and its vsock, and give QEMU a quote-generation-socket",
	}
}

// explainKernelError adds a remedy to those errors of the kernel that have a known cause. It returns others unchanged.
func explainKernelError(err error) error {
	switch {
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.EIO):
		return quoteServiceFault(err)
	case tsm.Busy(err):
		return &tsm.Fault{
			Need:   tsm.NeedQuote,
			Err:    err,
			Remedy: "the device stayed busy; another process in this guest may be requesting quotes continuously",
		}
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
	reportDataAt   = 520 // the same offset in every type of body
	teeTypeTDX     = 0x81
	bodyExSize     = 885  // a body with an instance id
	cborArray      = 0x80 // a CBOR array or tag begins with this byte or a higher one; a quote begins with its version, which is lower
)

// A TD's identity is the consecutive fields ATTRIBUTES, XFAM, MRTD, MRCONFIGID, MROWNER, MROWNERCONFIG and the four RTMRs.
// They have the same layout in a quote's body and in a TDREPORT_STRUCT (Intel TDX Module ABI).
const (
	reportSize       = 1024
	identitySize     = 8 + 8 + 8*48 // ATTRIBUTES, XFAM, and eight fields of 48 bytes
	identityInQuote  = 120          // the offset in a quote's body
	identityInReport = 512          // the offset in a report
)

// identityOf returns the identity fields of a TDREPORT_STRUCT, or nil if report has the wrong size.
func identityOf(report []byte) []byte {
	if len(report) != reportSize {
		return nil
	}
	return report[identityInReport:][:identitySize]
}

// SameTD reports whether a TD quote and a TDREPORT_STRUCT show the same identity. The quote must be well-formed.
func SameTD(quote, report []byte) bool {
	bodyAt := headerSize
	if binary.LittleEndian.Uint16(quote) == 5 {
		bodyAt += descriptorSize
	}
	return bytes.Equal(quote[bodyAt+identityInQuote:][:identitySize], identityOf(report))
}

// extractQuote checks the structure of raw, and returns the quote in it, which must bind reportData. The quote generation
// service may respond with a buffer of fixed size, so trailing zeros are removed. Any other trailing bytes are an error.
func extractQuote(raw []byte, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	const lengthSize = 4 // the length of the signature data, which follows the body
	if len(raw) < headerSize+body10Size+lengthSize || len(raw) > maxQuote {
		return nil, fmt.Errorf("%w: %d bytes", ErrQuote, len(raw))
	}
	if tee := binary.LittleEndian.Uint32(raw[4:]); tee != teeTypeTDX {
		return nil, fmt.Errorf("%w: TEE type %#x, want %#x", ErrQuote, tee, teeTypeTDX)
	}

	bodyAt := headerSize // the offset of the body
	bodySize := body10Size
	switch version := binary.LittleEndian.Uint16(raw); version {
	case 4: // the defaults above apply
	case 5:
		bodyAt += descriptorSize
		bodySize = int(min(binary.LittleEndian.Uint32(raw[headerSize+2:]), maxQuote)) // the size follows the 2-byte body type
		if bodySize == bodyExSize {
			return nil, &tsm.Fault{
				Need:   tsm.NeedQuote,
				Err:    fmt.Errorf("%w: version 5 with body type 4", ErrQuote),
				Remedy: "the host generates quotes with instance ids, for which no verification rules are published; configure its quote generation service for body type 2 or 3",
			}
		}
		if bodySize != body10Size && bodySize != body15Size {
			return nil, fmt.Errorf("%w: version 5 with a body of %d bytes", ErrQuote, bodySize)
		}
	default:
		return nil, fmt.Errorf("%w: version %d, want 4 or 5", ErrQuote, version)
	}

	end := bodyAt + bodySize + lengthSize
	if len(raw) < end {
		return nil, fmt.Errorf("%w: truncated at %d bytes", ErrQuote, len(raw))
	}
	signatureSize := binary.LittleEndian.Uint32(raw[end-lengthSize:])
	if uint64(signatureSize) > uint64(len(raw)-end) {
		return nil, fmt.Errorf("%w: %d bytes of signature data declared, %d present", ErrQuote, signatureSize, len(raw)-end)
	}
	end += int(signatureSize)
	if rest := raw[end:]; !bytes.Equal(rest, make([]byte, len(rest))) {
		return nil, fmt.Errorf("%w: %d bytes that are not padding follow it", ErrQuote, len(rest))
	}
	if !bytes.Equal(raw[bodyAt+reportDataAt:][:len(reportData)], reportData[:]) {
		return nil, fmt.Errorf("%w: it does not bind the requested report data", ErrQuote)
	}
	return bytes.Clone(raw[:end]), nil
}
