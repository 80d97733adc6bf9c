package platform

import (
	"errors"
	"io/fs"
	"os"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/awsnitro"
	"github.com/claviger/claviger/enclave/azurevm"
	"github.com/claviger/claviger/enclave/ego"
	"github.com/claviger/claviger/enclave/snpguest"
	"github.com/claviger/claviger/enclave/tdxguest"
	"github.com/claviger/claviger/internal/tsm"
)

// kind is a kind of TEE that a process can run in.
type kind struct {
	name  string // for programs
	title string // for people
	// built says that this program can run there. An SGX enclave must not look for a guest's kernel: its host would play one.
	built bool
	// open gets what the program has brought along: a maker whose certificates the guest fetches itself needs more than the kernel.
	open func(*Options) (enclave.TEE, error)
	// needs are what evidence takes, in the order in which open and then a quote find them out. An error of either may be a
	// [tsm.Fault] that names one; another error counts for the first need, or for the last one if it is a quote's.
	needs []need
}

// need is something that evidence takes.
type need struct{ name, title string }

// guestNeeds are those of a guest that gets its evidence from configfs-tsm.
func guestNeeds(guest, device string) []need {
	return []need{
		{tsm.NeedGuest, guest},
		{tsm.NeedConfigfs, "the kernel's interface for reports"},
		{tsm.NeedRights, "permission to use it"},
		{tsm.NeedDriver, "the driver"},
		{tsm.NeedDevice, device},
		{tsm.NeedQuote, "a quote"},
	}
}

// kinds are all kinds of TEE, in the order in which they are tried.
var kinds = []kind{
	{
		name: "sgx", title: "SGX enclave under EGo", built: ego.Built, open: openSGX,
		needs: []need{{needMachine, "a processor with SGX"}, {needProgram, "a program that is built with EGo"}, {needEnclave, "an enclave"}, {tsm.NeedQuote, "a quote"}},
	},
	{
		name: "tdx", title: "Intel TDX guest", built: !ego.Built, open: opener(tdxguest.OpenOn),
		needs: guestNeeds("an Intel TDX guest", "/dev/tdx_guest"),
	},
	{ // before SEV-SNP, which proves no kernel on AWS; see NitroTPMVariable
		name: "nitro-tpm", title: "EC2 instance with NitroTPM", built: !ego.Built, open: openNitroTPM,
		needs: []need{
			{tsm.NeedGuest, "an EC2 instance"}, {tsm.NeedUEFI, "a boot with UEFI"}, {tsm.NeedDevice, "a NitroTPM"},
			{tsm.NeedRights, "permission to use it"}, {tsm.NeedRoom, "space for an attestation document in the TPM"}, {tsm.NeedQuote, "a document"},
		},
	},
	{
		name: "snp", title: "AMD SEV-SNP guest", built: !ego.Built, open: openSNP,
		needs: []need{
			{tsm.NeedGuest, "an AMD SEV-SNP guest"}, {tsm.NeedConfigfs, "the kernel's interface for reports"},
			{tsm.NeedRights, "permission to use it"}, {tsm.NeedDriver, "the driver"}, {tsm.NeedQuote, "a report with its certificates"},
		},
	},
	{
		name: "azure", title: "confidential VM on Azure", built: !ego.Built, open: openAzure,
		needs: []need{
			{tsm.NeedGuest, "a confidential VM on Azure"}, {tsm.NeedRights, "permission to use " + azurevm.Device},
			{azurevm.NeedService, "the host's local service"}, {tsm.NeedQuote, "a quote by the virtual TPM"},
		},
	},
	{
		name: "nitro", title: "AWS Nitro Enclave", built: !ego.Built, open: openNitro,
		needs: []need{{tsm.NeedGuest, "a Nitro Enclave"}, {tsm.NeedRights, "permission to use /dev/nsm"}, {tsm.NeedQuote, "a document"}},
	},
}

// NitroTPMVariable names the environment variable that chooses the evidence of an EC2 instance with both NitroTPM and SEV-SNP: "0" is
// SEV-SNP, and any other value is NitroTPM. Without it, nodes and Look prefer NitroTPM. Other programs keep SEV-SNP, because their
// policies may name it.
const NitroTPMVariable = "CLAVIGER_NITRO_TPM"

// choosesNitroTPM reads NitroTPMVariable.
func choosesNitroTPM(byDefault bool) bool {
	setting := os.Getenv(NitroTPMVariable)
	return setting != "0" && (setting != "" || byDefault)
}

func openNitroTPM(o *Options) (enclave.TEE, error) {
	// No node loses its identity by this default: BesideSNP needs a VLEK, and nodes never ran under one.
	tee, err := awsnitro.OpenInstance(awsnitro.Config{Kernel: o.Kernel, BesideSNP: choosesNitroTPM(o.Node || o.looking)})
	if err != nil {
		return nil, err
	}
	return tee, nil
}

func openNitro(o *Options) (enclave.TEE, error) {
	tee, err := awsnitro.OpenEnclave(awsnitro.Config{Kernel: o.Kernel})
	if err != nil {
		return nil, err
	}
	return tee, nil
}

// openSNP opens the guest of this process. Where the host gives no certificates, they come as the program says.
func openSNP(o *Options) (enclave.TEE, error) {
	c := snpguest.Config{Kernel: o.Kernel}
	if o.Collateral != nil {
		o.Collateral.Endorse(o.Root, &c)
	}
	tee, err := snpguest.Open(c)
	if err != nil {
		return nil, err
	}
	if choosesNitroTPM(false) { // a fault of the TPM must not change the kind
		return nil, &tsm.Fault{Need: tsm.NeedGuest, Err: enclave.ErrUnsupported, Remedy: NitroTPMVariable + " chooses NitroTPM; unset it to use SEV-SNP"}
	}
	return tee, nil
}

// BoundReportVariable names the environment variable that sets azurevm.Config.BoundReport for every program. Only "" and "0" mean no.
const BoundReportVariable = "CLAVIGER_BOUND_REPORT"

func openAzure(o *Options) (enclave.TEE, error) {
	setting := os.Getenv(BoundReportVariable)
	bound := setting != "" && setting != "0"
	tee, err := azurevm.Open(azurevm.Config{Kernel: o.Kernel, Services: o.Services, BoundReport: bound})
	if err != nil {
		return nil, err
	}
	return tee, nil
}

// opener is open of a guest that needs its kernel and nothing else.
func opener[T enclave.TEE](open func(tsm.Kernel) (T, error)) func(*Options) (enclave.TEE, error) {
	return func(o *Options) (enclave.TEE, error) {
		tee, err := open(o.Kernel)
		if err != nil {
			return nil, err
		}
		return tee, nil
	}
}

const (
	needMachine = "machine"
	needProgram = "program"
	needEnclave = "enclave"

	sgxDevice = "/dev/sgx_enclave"
)

// openSGX opens the enclave of this process. A program without EGo says whether one that is built with it would run here.
func openSGX(o *Options) (enclave.TEE, error) {
	tee, err := ego.Open()
	if err == nil {
		return tee, nil
	}
	if ego.Built {
		return nil, &tsm.Fault{Need: needEnclave, Remedy: "no enclave", Err: err}
	}
	if _, missing := o.Kernel.Read(sgxDevice, 0); errors.Is(missing, fs.ErrNotExist) {
		return nil, &tsm.Fault{Need: needMachine, Remedy: "there is no " + sgxDevice + "; use a machine with SGX, or enable it in the firmware", Err: err}
	}
	return nil, &tsm.Fault{Need: needProgram, Remedy: "this machine has SGX; build the program with EGo to use it", Err: err}
}
