package attest

import (
	"crypto/sha256"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tcb"
)

// TEE is the kind of trusted execution environment that a quote comes from.
type TEE string

// The kinds this package verifies.
const (
	SGX      TEE = "sgx"
	TDX      TEE = "tdx"
	SNP      TEE = "snp"       // AMD SEV-SNP
	AzureSNP TEE = "azure-snp" // a confidential VM on Azure whose paravisor runs on SEV-SNP
	AzureTDX TEE = "azure-tdx" // a confidential VM on Azure whose paravisor runs on TDX
	Nitro    TEE = "nitro"     // an AWS Nitro Enclave
	NitroTPM TEE = "nitro-tpm" // an EC2 instance with NitroTPM
)

// Status is a TCB status as Intel spells it; see package tcb.
type Status = tcb.Status

// The TCB statuses, for callers that do not import package tcb.
const (
	StatusUpToDate                             = tcb.UpToDate
	StatusSWHardeningNeeded                    = tcb.SWHardeningNeeded
	StatusConfigurationNeeded                  = tcb.ConfigurationNeeded
	StatusConfigurationAndSWHardeningNeeded    = tcb.ConfigurationAndSWHardeningNeeded
	StatusOutOfDate                            = tcb.OutOfDate
	StatusOutOfDateConfigurationNeeded         = tcb.OutOfDateConfigurationNeeded
	StatusRevoked                              = tcb.Revoked
	StatusNotSupported                         = tcb.NotSupported
	StatusTDRelaunchAdvised                    = tcb.TDRelaunchAdvised
	StatusTDRelaunchAdvisedConfigurationNeeded = tcb.TDRelaunchAdvisedConfigurationNeeded
)

// Verified is proof that a quote was verified: only Verifier.Verify makes one that holds claims. Genuine evidence is not
// necessarily acceptable; a policy decides that from the claims. The zero Verified holds zero claims, whose TCB status
// is not one of the defined statuses.
type Verified struct {
	claims Claims
}

// Claims returns what the evidence proves, as a deep copy.
func (v *Verified) Claims() Claims {
	if v == nil {
		return Claims{}
	}
	return v.claims.clone()
}

// Claims is what verified evidence says. SGX, TDX, SNP and Nitro describe the hardware's report, and exactly one of them
// is set. For a VM on Azure, the field Azure is set in addition to TDX or SNP, which then describe the paravisor.
//
// Byte fields hold the bytes in the order of the quote. In JSON they are lower-case hex.
type Claims struct {
	TEE          TEE
	QuoteVersion int      // see Quote.Version
	Root         Root     // the configured root of trust, or AMD's or AWS's root for their genuine hardware
	Debug        bool     // the host can read the enclave's or TD's memory
	ReportData   [64]byte // chosen by the enclave; the protocol defines its meaning
	SGX          *SGXClaims
	TDX          *TDXClaims
	SNP          *SNPClaims
	Azure        *AzureClaims
	Nitro        *NitroClaims // for both Nitro and NitroTPM
	Platform     Platform
	TCB          TCBClaims
	Collateral   CollateralClaims
}

// SGXClaims are the fields of an SGX report body.
type SGXClaims struct {
	MREnclave    [32]byte
	MRSigner     [32]byte
	ISVProdID    uint16
	ISVSVN       uint16
	Attributes   [16]byte // FLAGS (64 bits), then XFRM (64 bits), little endian
	MiscSelect   uint32
	CPUSVN       [16]byte
	ConfigID     [64]byte
	ConfigSVN    uint16
	ISVFamilyID  [16]byte
	ISVExtProdID [16]byte
}

// TDXClaims are the fields of a TD report body. MRTD measures only the firmware. The RTMRs measure what runs in the TD.
type TDXClaims struct {
	MRTD           [48]byte
	RTMR           [4][48]byte
	MRSEAM         [48]byte
	MRSignerSEAM   [48]byte
	SEAMAttributes [8]byte
	TDAttributes   [8]byte // bit 0 is DEBUG; see also Claims.Debug
	XFAM           [8]byte
	MRConfigID     [48]byte
	MROwner        [48]byte
	MROwnerConfig  [48]byte
	TEETCBSVN      [16]byte
	TEETCBSVN2     *[16]byte // version 5 with a TDX 1.5 body only
	MRServiceTD    *[48]byte // version 5 with a TDX 1.5 body only; zero when no service TD is bound
}

// SNPClaims are the fields of an SEV-SNP report.
type SNPClaims struct {
	snp.Report
	Product  snp.Product
	Provider string // the cloud provider that owns the signing key (VLEK); empty for the chip's own key (VCEK)
}

// AzureClaims are the claims of the virtual TPM and the paravisor of a VM on Azure. Only these PCRs measure the VM's
// kernel and command line.
type AzureClaims struct {
	PCRs     map[int][32]byte // the quoted PCRs of the SHA-256 bank
	UserData []byte
	VM       map[string]json.RawMessage // what the paravisor says about the VM, such as "secure-boot"

	StatelessTPM bool // the virtual TPM has no state from the host: see azure.Report.StatelessTPM
	BoundReport  bool // the hardware's report was made for this ReportData; if false, that report can be of any age
}

// Platform is the machine that the evidence comes from, as the certificate of its signing key names it. The fields from
// FMSPC to CA are set for Intel platforms.
type Platform struct {
	FMSPC  [6]byte
	PCEID  [2]byte
	CPUSVN [16]byte // the CPUSVN that the PCK certificate was issued for
	PCESVN uint16   // the PCESVN that the PCK certificate was issued for
	PPID   [16]byte
	CA     string // "platform" or "processor": the PCK CA, which chooses the revocation list

	Product snp.Product // AMD only
	ChipID  snp.ChipID  // AMD only; zero if a cloud provider's key signed the report

	InstanceID string // AWS only; two instances can share a machine
}

// ID returns an identifier of the machine that does not reveal its PPID or chip id: the SHA-256 of a label and that id.
// All AMD machines whose reports are signed with a cloud provider's key have the same ID.
func (p Platform) ID() [32]byte {
	if p.InstanceID != "" {
		return sha256.Sum256([]byte("claviger/platform/aws/v1" + p.InstanceID))
	}
	if p.Product != "" {
		return sha256.Sum256(append([]byte("claviger/platform/amd/v1"), p.ChipID[:]...))
	}
	return sha256.Sum256(append([]byte("claviger/platform/v1"), p.PPID[:]...))
}

// TCBClaims is the evaluation of the platform's trusted computing base.
type TCBClaims struct {
	Status           Status    // the combined status of all parts; a policy decides whether it is acceptable
	Advisories       []string  // sorted union of the parts' advisories, such as "INTEL-SA-00615"
	Date             time.Time // the oldest of the parts' dates; vulnerabilities known up to then are fixed
	EvaluationNumber int       // Intel's TCB evaluation data number of the TCB info
	Platform         TCBPart
	QE               TCBPart
	Module           *TCBPart // the TDX module; nil for SGX
	// Unknown is usually empty. If Intel gives a part of this platform a status that this version does not know, Unknown
	// holds that status, and Status is NotSupported.
	Unknown Status
}

// TCBPart is the evaluation of one part. Date is zero if no level matched. It is also zero for a TDX module of major
// version 0, because the platform's level covers such a module.
type TCBPart struct {
	Status     Status
	Date       time.Time
	Advisories []string
}

// CollateralClaims says which collateral was used, so that callers can refuse older collateral later.
//
// For AWS evidence, EarliestExpiry is the expiry of AWS's root, and only LatestIssue and Hash come from collateral. The
// expiry of the attestation document itself is in [NitroClaims].
type CollateralClaims struct {
	EarliestExpiry      time.Time // the earliest of all nextUpdate and certificate expiry times
	LatestIssue         time.Time // the latest of all signed issue times: a lower bound for the current time
	TCBInfoIssueDate    time.Time
	QEIdentityIssueDate time.Time
	TCBEvaluation       int // TCB evaluation data number of the TCB info
	QEEvaluation        int // TCB evaluation data number of the QE identity
	RootCRLIssueDate    time.Time
	PCKCRLIssueDate     time.Time
	RootCRLNumber       string    // in decimal
	PCKCRLNumber        string    // in decimal; all of Intel's lists so far have number 1, so only their dates order them
	Hash                [32]byte  // see Collateral.Hash
	AMDCRLIssueDate     time.Time // AMD only; the fields from TCBInfoIssueDate to PCKCRLNumber are Intel only
	AMDCRLNumber        string    // in decimal
}

// Oldest returns the earliest issue time among the parts that Intel issues daily. Each part is signed separately, so a
// set can combine an old revocation list with today's TCB info. The result is zero for AMD's collateral, which is issued
// for weeks at a time, and for AWS's.
func (c CollateralClaims) Oldest() time.Time {
	return slices.MinFunc([]time.Time{c.TCBInfoIssueDate, c.QEIdentityIssueDate, c.PCKCRLIssueDate}, time.Time.Compare)
}

func (p TCBPart) clone() TCBPart {
	p.Advisories = slices.Clone(p.Advisories)
	return p
}

func (c Claims) clone() Claims {
	if c.SGX != nil {
		c.SGX = new(*c.SGX)
	}
	if c.TDX != nil {
		c.TDX = new(*c.TDX)
		if c.TDX.TEETCBSVN2 != nil {
			c.TDX.TEETCBSVN2 = new(*c.TDX.TEETCBSVN2)
		}
		if c.TDX.MRServiceTD != nil {
			c.TDX.MRServiceTD = new(*c.TDX.MRServiceTD)
		}
	}
	if c.SNP != nil {
		c.SNP = new(*c.SNP)
		if c.SNP.CPU != nil {
			c.SNP.CPU = new(*c.SNP.CPU)
		}
		if c.SNP.Mitigations != nil {
			c.SNP.Mitigations = new(*c.SNP.Mitigations)
		}
	}
	if c.Azure != nil {
		a := *c.Azure
		a.PCRs = maps.Clone(a.PCRs)
		a.UserData = slices.Clone(a.UserData)
		a.VM = maps.Clone(a.VM)
		c.Azure = &a
	}
	if c.Nitro != nil {
		c.Nitro = c.Nitro.clone()
	}
	c.TCB.Advisories = slices.Clone(c.TCB.Advisories)
	c.TCB.Platform = c.TCB.Platform.clone()
	c.TCB.QE = c.TCB.QE.clone()
	if c.TCB.Module != nil {
		c.TCB.Module = new(c.TCB.Module.clone())
	}
	if c.Root.Key != nil {
		c.Root.Key = new(*c.Root.Key)
	}
	return c
}

// azurePCRs are the PCRs that measure what a VM on Azure has booted: the boot loader (4), Secure Boot (7), GRUB's
// commands (8) and files (9), the parts of a unified kernel image (11), and command lines passed in from outside (12).
var azurePCRs = [...]int{4, 7, 8, 9, 11, 12}

// AzurePCRs returns the numbers of the PCRs in [Claims.Code] and in policy.Of. Derived keys and stored records depend on
// this list, so it must never change. It does not include PCR2, which measures UEFI drivers. Use [AzureBootPCRs] to show
// or compare builds.
func AzurePCRs() []int { return slices.Clone(azurePCRs[:]) }

// AzureBootPCRs returns the numbers of all PCRs that measure what a VM on Azure has booted: 2, and those of [AzurePCRs].
func AzureBootPCRs() []int { return append([]int{2}, azurePCRs[:]...) }

// Code returns the measurements that identify the code, in the fixed format in which records store them. They do not
// include Azure's PCR2, so do not base a decision on them. The result is nil for zero claims. For all other claims it is
// the concatenation of:
//
//   - for SGX, MRENCLAVE (32 bytes);
//   - for TDX, MRTD and RTMR0 to RTMR3 (240 bytes);
//   - for SEV-SNP, MEASUREMENT and HOST_DATA (80 bytes);
//   - on Azure, the measurement of the paravisor and PCRs 4, 7, 8, 9, 11 and 12 (240 bytes);
//   - on AWS, the PCRs of [NitroPCRs] (144 bytes) or [NitroTPMPCRs] (288 bytes).
func (c Claims) Code() []byte {
	var paravisor []byte
	switch {
	case c.Nitro != nil:
		return c.Nitro.concatCodePCRs(c.TEE)
	case c.SGX != nil:
		return slices.Clone(c.SGX.MREnclave[:])
	case c.TDX != nil && c.Azure == nil:
		r := &c.TDX.RTMR
		return slices.Concat(c.TDX.MRTD[:], r[0][:], r[1][:], r[2][:], r[3][:])
	case c.SNP != nil && c.Azure == nil:
		return slices.Concat(c.SNP.Measurement[:], c.SNP.HostData[:])
	case c.TDX != nil:
		paravisor = c.TDX.MRTD[:]
	case c.SNP != nil:
		paravisor = c.SNP.Measurement[:]
	default:
		return nil
	}

	// Only a VM on Azure gets here.
	code := slices.Clone(paravisor)
	for _, n := range azurePCRs {
		value := c.Azure.PCRs[n]
		code = append(code, value[:]...)
	}
	return code
}
