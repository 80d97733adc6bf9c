package snpguest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"syscall"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/tsm"
)

// ErrReport is returned when what the kernel calls a report is none over the data that was asked for.
var ErrReport = errors.New("snpguest: malformed report from the kernel")

// Config says where certificates come from, and for packages of this module which kernel is asked.
type Config struct {
	// Endorse returns the certificate of the key that signed a report, and that of its issuer, where the host does not give them: see
	// pcs.Endorser. Nil means that the host must.
	Endorse func(ctx context.Context, r *snp.Report) (leaf, issuer []byte, err error)
	// Issuer returns the certificate that vouches for a cloud provider's key (VLEK), where the host gives that key's certificate alone,
	// as AWS does: see pcs.Endorser. Nil means that the host must give both.
	Issuer func(ctx context.Context, r *snp.Report, leaf []byte) ([]byte, error)
	// Kernel is that of this process if it is nil.
	Kernel tsm.Kernel
}

// TEE is the guest that this process runs in. Only Open makes one that works. It is safe for concurrent use.
type TEE struct {
	config  Config
	reports tsm.Reports
	old     bool          // the kernel has no configfs-tsm
	device  *queue.Device // it makes one report at a time
}

var _ enclave.TEE = (*TEE)(nil)

// provider is the kernel's driver for SEV-SNP.
var provider = tsm.Provider{Name: "sev_guest", Module: "sev-guest", Guest: "AMD SEV-SNP guest", Sign: tsm.SNPSign, Levels: true}

// Open returns the TEE of this machine. Outside an SEV-SNP guest, and in one whose kernel cannot make reports, it fails with
// enclave.ErrUnsupported and says what is missing.
func Open(c Config) (*TEE, error) {
	if c.Kernel == nil {
		c.Kernel = tsm.Linux{}
	}
	t := &TEE{config: c, reports: tsm.Reports{Kernel: c.Kernel, Provider: provider}, device: queue.New(1)}
	err := t.reports.Probe()
	if fault, ok := errors.AsType[*tsm.Fault](err); ok && (fault.Need == tsm.NeedConfigfs || fault.Need == tsm.NeedDriver) {
		if _, old := t.ioctl([64]byte{}); !errors.Is(old, fs.ErrNotExist) {
			t.old, err = true, trouble(old)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("snpguest: %w: %w", enclave.ErrUnsupported, err)
	}
	return t, nil
}

// Kind returns enclave.SNP.
func (*TEE) Kind() enclave.Kind { return enclave.SNP }

const (
	maxTable = 16 << 10 // of certificates; Linux refuses a larger buffer (SEV_FW_BLOB_MAX_SIZE)
	device   = "/dev/sev-guest"
)

// Quote returns the evidence that attest.SNPEvidence makes.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.device == nil {
		return nil, fmt.Errorf("snpguest: %w: use Open", enclave.ErrUnsupported)
	}
	answer, err := queue.Take(ctx, t.device, func() (answer, error) { return t.report(ctx, reportData) })
	if err != nil {
		return nil, fmt.Errorf("snpguest: report: %w", trouble(err))
	}
	r, err := snp.ParseReport(answer.report)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrReport, err)
	case r.ReportData != reportData:
		return nil, fmt.Errorf("%w: it does not bind the requested report data", ErrReport)
	}
	leaf, issuer := snp.ParseTable(answer.table, r.SigningKey)
	leaf, issuer, err = t.config.CompleteChain(ctx, r, leaf, issuer)
	if err != nil {
		return nil, err
	}
	return attest.SNPEvidence(answer.report, leaf, issuer)
}

// answer is what the kernel says to one request.
type answer struct{ report, table []byte }

func (t *TEE) report(ctx context.Context, reportData [64]byte) (a answer, err error) {
	if t.old {
		return t.ioctl(reportData)
	}
	a.report, a.table, err = t.reports.MakeWith(ctx, reportData[:], maxTable, "auxblob")
	return a, err
}

// trouble says where to look, if an error of the kernel tells.
func trouble(err error) error {
	switch {
	case tsm.Busy(err):
		return &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: "the device stayed busy; another process in this guest may be requesting reports continuously"}
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.ENOTTY): // the first failure, and all later ones
		return &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: "restart this guest: after a failed request, for example after a minute of throttling by the host, " +
			"Linux erases its key for the secure processor and cannot get reports until the next boot"}
	}
	return err
}

// SealingKey fails with enclave.ErrUnsupported: a key of the secure processor's belongs to the guest's launch, and not to code that people
// know.
func (*TEE) SealingKey(_ context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	return secret.Key{}, fmt.Errorf("snpguest: %w: guests have no sealing key; get a key from the key cluster", enclave.ErrUnsupported)
}
