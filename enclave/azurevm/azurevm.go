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
	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/tsm"
)

// ErrOtherTD is returned when the host's service answers with a quote of another trust domain than the paravisor's. With that one, this
// VM would ask for the keys of the host's code.
var ErrOtherTD = errors.New("azurevm: the quote belongs to another trust domain: the host has substituted it")

// Config configures a TEE. Its zero value works; the first three fields are for packages of this module, and for tests.
type Config struct {
	// Kernel is that of this process if it is nil.
	Kernel tsm.Kernel
	// Services reaches the host's local services. Nil is a connection without proxies.
	Services http.RoundTripper
	// Clock tells the time; nil is time.Now.
	Clock func() time.Time
	// BoundReport gets a new report of the hardware for each quote, as the token BOUND_REPORT demands. The paravisor makes one in two seconds
	// for the whole VM, so quotes wait. Without it, one report serves for an hour.
	BoundReport bool
}

// TEE is the VM that this process runs in. Only Open makes one that works. It is safe for concurrent use.
type TEE struct {
	config Config
	kind   enclave.Kind
	turns  *queue.Device // the TPM serves one at a time

	services *queue.Device // the host's, which may be silent
	hardware *hardware     // what vouches for the TPM; the same for hours. It belongs to whose turn it is with the services
	lastRead time.Time     // of the paravisor's report; it belongs to the same turn
}

var _ enclave.TEE = (*TEE)(nil)

// NeedService is a need of Azure's VMs alone, beside those of package tsm: the host's local service answers.
const NeedService = "service"

// Device is the TPM, shared with other processes by the kernel.
const Device = "/dev/tpmrm0"

// Open returns the TEE of this machine. Elsewhere it fails with enclave.ErrUnsupported and says what is missing.
func Open(c Config) (*TEE, error) {
	if c.Kernel == nil {
		c.Kernel = tsm.Linux{}
	}
	if c.Services == nil {
		c.Services = direct()
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if err := refuseOtherGuests(c.Kernel); err != nil {
		return nil, fmt.Errorf("azurevm: %w: %w", enclave.ErrUnsupported, err)
	}
	t := &TEE{config: c, kind: enclave.AzureTDX, turns: queue.New(1), services: queue.New(1)}
	r, err := t.report()
	if err != nil {
		return nil, fmt.Errorf("azurevm: %w: %w", enclave.ErrUnsupported, err)
	}
	if r.SNP != nil {
		t.kind = enclave.AzureSNP
	}
	return t, nil
}

// refuseOtherGuests fails on a guest of TDX or SEV-SNP without a paravisor, because its TPM is the host's. Hidden signs are accepted:
// programs on Azure may run in a sandbox without /sys.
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

// tpm opens the device. The caller closes it.
func (t *TEE) tpm() (transport.TPMCloser, error) {
	f, err := t.config.Kernel.Open(Device)
	switch {
	case errors.Is(err, fs.ErrPermission) && !t.microsoft():
		return nil, &tsm.Fault{Need: tsm.NeedGuest, Err: err, Remedy: "this is not an Azure confidential VM: the machine's vendor is not Microsoft"}
	case errors.Is(err, fs.ErrNotExist):
		return nil, &tsm.Fault{Need: tsm.NeedGuest, Err: err, Remedy: "this is not an Azure confidential VM: it has no virtual TPM. On Azure, choose " +
			"a VM of type DCas, DCes, ECas or ECes, with the security type ConfidentialVM"}
	case errors.Is(err, fs.ErrPermission):
		return nil, &tsm.Fault{Need: tsm.NeedRights, Err: err, Remedy: "only root and the group tss can use " + Device + "; in a systemd unit, grant access with DeviceAllow="}
	case err != nil:
		return nil, err
	}
	return transport.FromReadWriteCloser(f), nil
}

// microsoft reports whether the firmware names Microsoft, or nobody. Other machines have a TPM that only root uses, too.
func (t *TEE) microsoft() bool {
	vendor, err := t.config.Kernel.Read("/sys/class/dmi/id/sys_vendor", 64)
	return err != nil || strings.HasPrefix(string(vendor), "Microsoft")
}

// report returns the paravisor's report. It is read in pieces, and another program's read can renew it in between. The next renewal is
// two seconds away then, so a second read is whole.
func (t *TEE) report() (*parsed, error) {
	r, err := t.readReport()
	if err != nil || r.whole() {
		return r, err
	}
	return t.readReport()
}

// whole reports whether the hardware's part of a report belongs to its runtime data.
func (p *parsed) whole() bool {
	if p.SNP != nil {
		return p.Vouched(p.SNP.ReportData) == nil
	}
	const reportDataAt = 128 // in a TDREPORT_STRUCT
	return p.Vouched([64]byte(p.TDReport[reportDataAt:])) == nil
}

func (t *TEE) readReport() (*parsed, error) {
	tpm, err := t.tpm()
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
	return &parsed{raw, r}, nil
}

// parsed is a report of the paravisor.
type parsed struct {
	raw []byte
	*azure.Report
}

// Kind returns enclave.AzureSNP or enclave.AzureTDX.
func (t *TEE) Kind() enclave.Kind { return t.kind }

// maxExtended bounds the quotes during which PCRs are extended. Programs of this VM may do that at any time.
const maxExtended = 5

// Quote returns the evidence that attest.AzureEvidence makes.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.turns == nil {
		return nil, fmt.Errorf("azurevm: %w: use Open", enclave.ErrUnsupported)
	}
	h, err := queue.Take(ctx, t.services, func() (*hardware, error) { return t.vouched(ctx, reportData) })
	if err != nil {
		return nil, fmt.Errorf("azurevm: %w", err)
	}
	parts := attest.AzureParts{HCLReport: h.report.raw, ReportData: reportData, Leaf: h.leaf, Issuer: h.issuer, TDQuote: h.tdQuote}
	return queue.Take(ctx, t.turns, func() ([]byte, error) {
		tpm, err := t.tpm()
		if err != nil {
			return nil, fmt.Errorf("azurevm: %w", err)
		}
		defer tpm.Close()
		challenge := attest.AzureChallenge(reportData)
		for range maxExtended {
			if parts.PCRs, err = readPCRs(tpm); err == nil {
				parts.Message, parts.Signature, err = quote(tpm, challenge[:])
			}
			if err != nil {
				return nil, &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: "the virtual TPM returned no quote; check whether another program has changed its key " + fmt.Sprintf("%#x", uint32(attestationKey))}
			}
			if h.report.quotes(&parts) {
				return attest.AzureEvidence(parts)
			}
		}
		return nil, errors.New("azurevm: the virtual TPM's quotes do not match its PCRs: either a program keeps extending them, or its key is not the one that the paravisor attests")
	})
}

// quotes reports whether a quote is by the key that the paravisor vouches for, and over the registers that were read beside it.
func (p *parsed) quotes(parts *attest.AzureParts) bool {
	bank := make(azure.Bank, len(parts.PCRs))
	for n := range parts.PCRs {
		bank[n] = parts.PCRs[n][:]
	}
	_, _, err := p.VerifyQuote(parts.Message, parts.Signature, map[azure.Algorithm]azure.Bank{azure.SHA256: bank})
	return err == nil
}

// SealingKey fails with enclave.ErrUnsupported: the virtual TPM's keys belong to the VM, and not to code that people know.
func (*TEE) SealingKey(_ context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	return secret.Key{}, fmt.Errorf("azurevm: %w: guests have no sealing key; get a key from the key cluster", enclave.ErrUnsupported)
}
