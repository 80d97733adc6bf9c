package azurevm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/google/go-tpm/tpm2/transport"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/tsm"
)

// ErrOtherTD is returned if the host's service returns a quote of a trust domain other than the paravisor's. With such a
// quote, this VM would request the keys of code that the host chose.
var ErrOtherTD = errors.New("azurevm: the quote belongs to another trust domain: the host has substituted it")

// Config configures a TEE. Its zero value works; the first three fields are for packages of this module, and for tests.
type Config struct {
	// Kernel gives access to the devices; nil means the real kernel.
	Kernel tsm.Kernel
	// Services connects to the host's local services; nil means a direct connection without proxies.
	Services http.RoundTripper
	// Clock returns the current time; nil means time.Now.
	Clock func() time.Time
	// BoundReport makes each quote use a new hardware report, which the constraint token BOUND_REPORT requires. The paravisor
	// produces one report every two seconds for the whole VM, so quotes then have to wait. If BoundReport is false, one
	// report is reused for an hour.
	BoundReport bool
}

// TEE is the VM that this process runs in. Create it with Open. It is safe for concurrent use.
type TEE struct {
	config   Config
	kind     enclave.Kind
	tpmQueue *queue.Device // serializes the quotes of the TPM

	// serviceQueue serializes the calls to the host's services, which may not respond. It guards the fields below.
	serviceQueue *queue.Device
	cached       *hardwareEvidence // reused between quotes, because it stays the same for hours
	lastRead     time.Time         // when the paravisor's report was last read
}

var _ enclave.TEE = (*TEE)(nil)

// NeedService is a value for tsm.Fault.Need that only VMs on Azure use. It means that the host's local service must respond.
const NeedService = "service"

// Device is the path of the TPM. The kernel shares this device among processes.
const Device = "/dev/tpmrm0"

// Open returns the TEE of this confidential VM on Azure. On any other machine it fails with enclave.ErrUnsupported, and says
// what is missing.
func Open(c Config) (*TEE, error) {
	if c.Kernel == nil {
		c.Kernel = tsm.Linux{}
	}
	if c.Services == nil {
		c.Services = newDirectTransport()
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if err := refuseOtherGuests(c.Kernel); err != nil {
		return nil, fmt.Errorf("azurevm: %w: %w", enclave.ErrUnsupported, err)
	}
	t := &TEE{config: c, kind: enclave.AzureTDX, tpmQueue: queue.New(1), serviceQueue: queue.New(1)}
	r, err := t.readConsistentReport()
	if err != nil {
		return nil, fmt.Errorf("azurevm: %w: %w", enclave.ErrUnsupported, err)
	}
	if r.SNP != nil {
		t.kind = enclave.AzureSNP
	}
	return t, nil
}

// refuseOtherGuests fails on a TDX or SEV-SNP guest without a paravisor, because the host controls such a guest's TPM. It
// does not fail if the files that show the kind of guest are hidden, because programs on Azure may run in a sandbox without
// /sys.
func refuseOtherGuests(k tsm.Kernel) error {
	const device = "Azure's TPM"
	switch signs := tsm.ReadSigns(k); {
	case signs.TDX:
		return tsm.OtherGuest("Intel TDX", device)
	case signs.SNP:
		return tsm.OtherGuest("AMD SEV-SNP", device)
	}
	return nil
}

// openTPM opens the device. The caller must close it.
func (t *TEE) openTPM() (transport.TPMCloser, error) {
	f, err := t.config.Kernel.Open(Device)
	switch {
	case errors.Is(err, fs.ErrPermission) && !t.mayBeMicrosoft():
		return nil, &tsm.Fault{
			Need:   tsm.NeedGuest,
			Err:    err,
			Remedy: "this is not an Azure confidential VM: the machine's vendor is not Microsoft",
		}
	case errors.Is(err, fs.ErrNotExist):
		return nil, &tsm.Fault{
			Need: tsm.NeedGuest,
			Err:  err,
			Remedy: "this is not an Azure confidential VM: it has no virtual TPM. On Azure, choose " +
				"a VM of type DCas, DCes, ECas or ECes, with the security type ConfidentialVM",
		}
	case errors.Is(err, fs.ErrPermission):
		return nil, &tsm.Fault{
			Need:   tsm.NeedRights,
			Err:    err,
			Remedy: "only root and the group tss can use " + Device + "; in a systemd unit, grant access with DeviceAllow=",
		}
	case err != nil:
		return nil, err
	}
	return transport.FromReadWriteCloser(f), nil
}

// mayBeMicrosoft reports whether the firmware's vendor is Microsoft, or cannot be read. A permission error alone does not
// indicate Azure, because other machines also have a TPM that only root can use.
func (t *TEE) mayBeMicrosoft() bool {
	vendor, err := t.config.Kernel.Read("/sys/class/dmi/id/sys_vendor", 64)
	return err != nil || strings.HasPrefix(string(vendor), "Microsoft")
}

// readConsistentReport returns the paravisor's report. The report is read in pieces. If another program reads it too, the
// paravisor may renew the report between two pieces. The next renewal is then two seconds away, so a second read is
// consistent.
func (t *TEE) readConsistentReport() (*hclReport, error) {
	r, err := t.readReport()
	if err != nil || r.isConsistent() {
		return r, err
	}
	return t.readReport()
}

// isConsistent reports whether the hardware's part of the report binds the report's runtime data. The method Vouched checks
// that binding, and returns nil if it holds.
func (r *hclReport) isConsistent() bool {
	if r.SNP != nil {
		return r.Vouched(r.SNP.ReportData) == nil
	}
	const reportDataAt = 128 // in a TDREPORT_STRUCT
	return r.Vouched([64]byte(r.TDReport[reportDataAt:])) == nil
}

func (t *TEE) readReport() (*hclReport, error) {
	tpm, err := t.openTPM()
	if err != nil {
		return nil, err
	}
	defer tpm.Close()
	raw, err := readNV(tpm, reportIndex)
	t.lastRead = time.Now()
	if err != nil {
		return nil, &tsm.Fault{Need: tsm.NeedGuest, Err: err, Remedy: "this is not an Azure confidential VM: it has a TPM, but no paravisor"}
	}
	r, err := azure.ParseReport(raw)
	if err != nil {
		return nil, &tsm.Fault{Need: tsm.NeedGuest, Err: err, Remedy: "the paravisor's report cannot be read; update this program"}
	}
	return &hclReport{raw, r}, nil
}

// hclReport is the paravisor's report, both as bytes and parsed.
type hclReport struct {
	raw []byte
	*azure.Report
}

// Kind returns enclave.AzureSNP or enclave.AzureTDX.
func (t *TEE) Kind() enclave.Kind { return t.kind }

// maxQuoteAttempts limits how often Quote tries again because a PCR changed between reading and quoting. Programs in this VM
// may extend PCRs at any time.
const maxQuoteAttempts = 5

// Quote returns evidence over reportData, in the format of attest.AzureEvidence.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.tpmQueue == nil {
		return nil, fmt.Errorf("azurevm: %w: use Open", enclave.ErrUnsupported)
	}
	h, err := queue.Take(ctx, t.serviceQueue, func() (*hardwareEvidence, error) { return t.currentHardwareEvidence(ctx, reportData) })
	if err != nil {
		return nil, fmt.Errorf("azurevm: %w", err)
	}
	return queue.Take(ctx, t.tpmQueue, func() ([]byte, error) { return t.quoteWithTPM(h, reportData) })
}

// quoteWithTPM has the virtual TPM quote its PCRs and reportData, and combines the quote with the hardware's evidence.
func (t *TEE) quoteWithTPM(h *hardwareEvidence, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	tpm, err := t.openTPM()
	if err != nil {
		return nil, fmt.Errorf("azurevm: %w", err)
	}
	defer tpm.Close()

	parts := attest.AzureParts{HCLReport: h.report.raw, ReportData: reportData, Leaf: h.leaf, Issuer: h.issuer, TDQuote: h.tdQuote}
	challenge := attest.AzureChallenge(reportData)
	for range maxQuoteAttempts {
		parts.PCRs, err = readPCRs(tpm)
		if err != nil {
			return nil, noQuoteFault(err)
		}
		parts.Message, parts.Signature, err = quotePCRs(tpm, challenge[:])
		if err != nil {
			return nil, noQuoteFault(err)
		}
		if h.report.matchesQuote(&parts) {
			return attest.AzureEvidence(parts)
		}
	}
	return nil, errors.New("azurevm: the virtual TPM's quotes do not match its PCRs: either a program keeps extending them, or its key is not the one that the paravisor attests")
}

func noQuoteFault(err error) error {
	return &tsm.Fault{
		Need:   tsm.NeedQuote,
		Err:    err,
		Remedy: "the virtual TPM returned no quote; check whether another program has changed its key " + fmt.Sprintf("%#x", uint32(attestationKey)),
	}
}

// matchesQuote reports whether the quote in parts is signed by the key that the paravisor attests, and covers the PCR
// values in parts.
func (r *hclReport) matchesQuote(parts *attest.AzureParts) bool {
	bank := make(azure.Bank, len(parts.PCRs))
	for n := range parts.PCRs {
		bank[n] = parts.PCRs[n][:]
	}
	_, _, err := r.VerifyQuote(parts.Message, parts.Signature, map[azure.Algorithm]azure.Bank{azure.SHA256: bank})
	return err == nil
}

// SealingKey fails with enclave.ErrUnsupported, because the virtual TPM's keys are bound to the VM, and not to known code.
func (*TEE) SealingKey(_ context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	return secret.Key{}, fmt.Errorf("azurevm: %w: guests have no sealing key; get a key from the key cluster", enclave.ErrUnsupported)
}
