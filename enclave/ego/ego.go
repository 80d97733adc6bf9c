package ego

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/oereport"
	"github.com/claviger/claviger/internal/startcheck"
	"github.com/claviger/claviger/internal/threads"
)

var (
	// ErrSimulation is returned if the runtime returns an all-zero seal key. That happens in EGo's simulation mode, and outside
	// an enclave.
	ErrSimulation = errors.New("ego: seal key is all zero: EGo runs in simulation mode or not at all; " +
		"start the program with `ego run` on SGX hardware and without OE_SIMULATION=1")

	// ErrReport is returned if a report from the runtime is not an Open Enclave header followed by an SGX quote over the
	// requested data.
	ErrReport = errors.New("ego: malformed report from the runtime")

	// ErrOtherEnclave is returned if the quote belongs to another enclave. The host sees the report data, and can have an
	// enclave of its own produce a genuine quote over it. With such a quote, this enclave would request the keys of code that
	// the host chose, and encrypt with them.
	ErrOtherEnclave = errors.New("ego: the quote belongs to another enclave: the host has substituted it")

	// ErrSealKey is returned if the runtime's seal key is not 16 bytes long.
	ErrSealKey = errors.New("ego: seal key from the runtime has a wrong size")

	// ErrMarbleRun is returned if the program was started with 'ego marblerun'. See AllowMarbleRunUnsafe.
	ErrMarbleRun = startcheck.ErrMarbleRun
)

// AllowMarbleRunUnsafe lets this program obtain quotes and keys although it was started with 'ego marblerun'. Call it in main, before
// you use any other package of this module.
//
// EGo does not verify the MarbleRun Coordinator, and MRENCLAVE does not show how an enclave was started. So the host can run a
// Coordinator of its own, which chooses the program's environment, replaces its embedded files, and can make it log its keys. Call this
// function only after the program has authenticated its Coordinator against a value that is compiled in, or if you trust the host.
func AllowMarbleRunUnsafe() { startcheck.AllowMarbleRunUnsafe() }

// runtime is the part of EGo's API that this package needs.
type runtime interface {
	// RemoteReport returns an Open Enclave report over 64 bytes of report data.
	RemoteReport(reportData []byte) ([]byte, error)
	// LocalReport returns an Open Enclave header and the processor's report about this enclave. The host is not involved.
	LocalReport() ([]byte, error)
	// UniqueSealKey returns the 16-byte key bound to MRENCLAVE, the debug attribute and the processor with its CPUSVN.
	UniqueSealKey() ([]byte, error)
}

// identity holds the fields of a report that identify an enclave.
type identity struct {
	attributes       [16]byte // whether it is a debug enclave, and which features of the processor it uses
	code, signer     [32]byte // MRENCLAVE and MRSIGNER
	product, version uint16
}

// TEE is this process's SGX enclave. Create it with Open. It is safe for concurrent use.
type TEE struct {
	rt     runtime
	quotes *queue.Device
}

// maxPendingQuotes limits the quotes that the host works on at once. A quote keeps its thread after its caller has given up,
// so quotes that hang must not be able to take the threads that the disk needs.
const maxPendingQuotes = threads.Holding / 2

var _ enclave.TEE = (*TEE)(nil)

// open returns the TEE for a runtime, after checking how the program was started, and by its seal key that the runtime is not simulated.
func open(rt runtime) (*TEE, error) {
	if err := startcheck.Enclave(); err != nil {
		return nil, fmt.Errorf("ego: %w", err)
	}
	key, err := sealKey(rt)
	if err != nil {
		return nil, err
	}
	key.Destroy()
	return &TEE{rt: rt, quotes: queue.New(maxPendingQuotes)}, nil
}

// Kind returns enclave.SGX.
func (*TEE) Kind() enclave.Kind { return enclave.SGX }

// Quote returns an SGX quote of version 3 over reportData. It returns when ctx ends. EGo cannot be interrupted, so a call to
// the host that has begun then continues in the background.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if err := t.checkReady(ctx); err != nil {
		return nil, err
	}
	report, err := t.requestReport(ctx, reportData)
	if err != nil {
		return nil, err
	}
	quote, err := extractQuote(report, reportData)
	if err != nil {
		return nil, err
	}

	self, err := t.rt.LocalReport()
	if err != nil {
		return nil, fmt.Errorf("ego: local report: %w", err)
	}
	if len(self) != oereport.HeaderSize+localReportSize {
		return nil, fmt.Errorf("%w: a local report of %d bytes", ErrReport, len(self))
	}
	if identityOf(quote[quoteHeaderSize:]) != identityOf(self[oereport.HeaderSize:]) {
		return nil, ErrOtherEnclave
	}
	return quote, nil
}

// requestReport asks the host for a report. EGo's errors do not tell the causes apart, so its own error lists the usual ones.
func (t *TEE) requestReport(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	report, err := queue.Take(ctx, t.quotes, func() ([]byte, error) {
		// This call blocks on the host, and threads.Hold limits how many of the enclave's threads may do that at once.
		return threads.Hold(func() ([]byte, error) { return t.rt.RemoteReport(reportData[:]) })
	})
	switch {
	case err == nil, errors.Is(err, context.Canceled):
		return report, err
	case errors.Is(err, context.DeadlineExceeded):
		// By default, Intel's quote provider retries for a minute if it cannot connect.
		return nil, fmt.Errorf("ego: the host has produced no quote in time: %w; check that the server can reach the PCCS "+
			"that pccs_url in /etc/sgx_default_qcnl.conf names", err)
	}
	return nil, fmt.Errorf("ego: remote report: %w; check that the server is registered with Intel, that the PCCS and "+
		"use_secure_cert in /etc/sgx_default_qcnl.conf are right, and that this user is in the group sgx_prv. "+
		"Intel's own error is in the program's output on the server, for a node in 'journalctl -u clavigerd'", err)
}

// SealingKey derives a key from label and the enclave's unique seal key. The seal key is bound to MRENCLAVE, the debug
// attribute, and this processor at its current security version. It therefore changes with a microcode update. Data sealed
// with it is then lost, unless a key from the KDS also protects that data.
func (t *TEE) SealingKey(ctx context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	if err := t.checkReady(ctx); err != nil {
		return secret.Key{}, err
	}
	key, err := sealKey(t.rt)
	if err != nil {
		return secret.Key{}, err
	}
	defer key.Destroy()
	return key.Derive("claviger/ego/seal/v1/"+label, enclave.SealingKeySize)
}

// checkReady returns an error if t was not created by Open, or if ctx is done.
func (t *TEE) checkReady(ctx context.Context) error {
	if t == nil || t.rt == nil {
		return fmt.Errorf("ego: %w: use Open", enclave.ErrUnsupported)
	}
	return ctx.Err()
}

// sealKey returns the unique seal key. It fails with ErrSimulation if the key is all zeros.
func sealKey(rt runtime) (secret.Key, error) {
	raw, err := rt.UniqueSealKey()
	if err != nil {
		return secret.Key{}, fmt.Errorf("ego: seal key: %w", err)
	}
	defer clear(raw)
	if len(raw) != sealKeySize {
		return secret.Key{}, fmt.Errorf("%w: %d bytes, want %d", ErrSealKey, len(raw), sealKeySize)
	}
	if bytes.Equal(raw, make([]byte, sealKeySize)) {
		return secret.Key{}, ErrSimulation
	}
	return secret.New(raw)
}

// Layout of an SGX quote (Intel SGX DCAP, appendix A.4), in bytes.
const (
	sealKeySize     = 16
	maxReport       = 64 << 10
	quoteVersion    = 3
	quoteHeaderSize = 48
	localReportSize = 432      // the body, a key id and a MAC
	reportDataAt    = 48 + 320 // the quote header, plus the offset of the report data in the report body
	signatureSizeAt = 48 + 384 // the offset of the 4-byte length of the signature data
	smallestReport  = oereport.HeaderSize + signatureSizeAt + 4
)

// identityOf reads the identity from a report body (Intel SDM, volume 3D, REPORT). A local report begins with such a body,
// and in a quote it follows the header.
func identityOf(body []byte) identity {
	return identity{
		attributes: [16]byte(body[48:]),
		code:       [32]byte(body[64:]),
		signer:     [32]byte(body[128:]),
		product:    binary.LittleEndian.Uint16(body[256:]),
		version:    binary.LittleEndian.Uint16(body[258:]),
	}
}

// extractQuote checks the Open Enclave header of report, and returns the quote that follows it. The quote must be of
// version 3 and bind reportData.
func extractQuote(report []byte, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if len(report) < smallestReport || len(report) > maxReport {
		return nil, fmt.Errorf("%w: %d bytes, want %d to %d", ErrReport, len(report), smallestReport, maxReport)
	}
	quote, err := oereport.Parse(report)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReport, err)
	}
	if v := binary.LittleEndian.Uint16(quote); v != quoteVersion {
		return nil, fmt.Errorf("%w: quote of version %d, want %d", ErrReport, v, quoteVersion)
	}
	rest := len(quote) - signatureSizeAt - 4 // the bytes after the length field
	if size := binary.LittleEndian.Uint32(quote[signatureSizeAt:]); uint64(size) != uint64(rest) {
		return nil, fmt.Errorf("%w: quote says %d bytes of signature data, %d follow", ErrReport, size, rest)
	}
	if !bytes.Equal(quote[reportDataAt:][:len(reportData)], reportData[:]) {
		return nil, fmt.Errorf("%w: the quote does not bind the requested report data", ErrReport)
	}
	return bytes.Clone(quote), nil
}
