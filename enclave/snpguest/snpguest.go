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

// ErrReport is returned if the kernel's response is not a report over the requested data.
var ErrReport = errors.New("snpguest: malformed report from the kernel")

// Config says where certificates come from. Packages of this module can also replace the kernel.
type Config struct {
	// Endorse returns the certificate of the key that signed a report, and that of its issuer. It is called if the host does not
	// supply them; see pcs.Endorser. If it is nil, the host must supply them.
	Endorse func(ctx context.Context, r *snp.Report) (leaf, issuer []byte, err error)
	// Issuer returns the certificate of the issuer of a cloud provider's key (VLEK). It is called if the host supplies only the
	// VLEK's own certificate, as AWS does; see pcs.Endorser. If it is nil, the host must supply both.
	Issuer func(ctx context.Context, r *snp.Report, leaf []byte) ([]byte, error)
	// Kernel gives access to the devices; nil means the real kernel.
	Kernel tsm.Kernel
}

// TEE is the guest that this process runs in. Create it with Open. It is safe for concurrent use.
type TEE struct {
	config   Config
	reports  tsm.Reports
	useIoctl bool          // the kernel has no configfs-tsm
	device   *queue.Device // serializes the requests for reports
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
	if err := t.selectInterface(); err != nil {
		return nil, fmt.Errorf("snpguest: %w: %w", enclave.ErrUnsupported, err)
	}
	return t, nil
}

// selectInterface checks that the kernel can produce reports. It prefers configfs-tsm, and falls back to /dev/sev-guest if
// configfs-tsm or its driver is missing.
func (t *TEE) selectInterface() error {
	probeErr := t.reports.Probe()
	fault, ok := errors.AsType[*tsm.Fault](probeErr)
	configfsMissing := ok && (fault.Need == tsm.NeedConfigfs || fault.Need == tsm.NeedDriver)
	if !configfsMissing {
		return probeErr // nil if configfs-tsm works
	}
	_, ioctlErr := t.reportByIoctl([64]byte{})
	if errors.Is(ioctlErr, fs.ErrNotExist) { // neither interface exists, so report what configfs-tsm lacks
		return probeErr
	}
	t.useIoctl = true
	return explainKernelError(ioctlErr)
}

// Kind returns enclave.SNP.
func (*TEE) Kind() enclave.Kind { return enclave.SNP }

const (
	maxTable = 16 << 10 // the size of the buffer for certificates; Linux refuses a larger one (SEV_FW_BLOB_MAX_SIZE)
	device   = "/dev/sev-guest"
)

// Quote returns evidence over reportData, in the format of attest.SNPEvidence.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.device == nil {
		return nil, fmt.Errorf("snpguest: %w: use Open", enclave.ErrUnsupported)
	}
	answer, err := queue.Take(ctx, t.device, func() (kernelResponse, error) { return t.requestReport(ctx, reportData) })
	if err != nil {
		return nil, fmt.Errorf("snpguest: report: %w", explainKernelError(err))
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

// kernelResponse holds a report, and the table of certificates that the host supplied with it.
type kernelResponse struct{ report, table []byte }

func (t *TEE) requestReport(ctx context.Context, reportData [64]byte) (response kernelResponse, err error) {
	if t.useIoctl {
		return t.reportByIoctl(reportData)
	}
	response.report, response.table, err = t.reports.MakeWith(ctx, reportData[:], maxTable, "auxblob") // auxblob holds the certificates
	return response, err
}

// explainKernelError adds a remedy to those errors of the kernel that have a known cause. It returns others unchanged.
func explainKernelError(err error) error {
	switch {
	case tsm.Busy(err):
		return &tsm.Fault{
			Need:   tsm.NeedQuote,
			Err:    err,
			Remedy: "the device stayed busy; another process in this guest may be requesting reports continuously",
		}
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.ENOTTY): // the first failure is ETIMEDOUT, all later ones are ENOTTY
		return &tsm.Fault{
			Need: tsm.NeedQuote,
			Err:  err,
			Remedy: "restart this guest: after a failed request, for example after a minute of throttling by the host, " +
				"Linux erases its key for the secure processor and cannot get reports until the next boot",
		}
	}
	return err
}

// SealingKey fails with enclave.ErrUnsupported, because a key from the secure processor is bound to the guest's launch, and
// not to known code.
func (*TEE) SealingKey(_ context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	return secret.Key{}, fmt.Errorf("snpguest: %w: guests have no sealing key; get a key from the key cluster", enclave.ErrUnsupported)
}
