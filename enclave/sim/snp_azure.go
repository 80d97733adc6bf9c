package sim

import (
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/azure"
)

// paravisorName returns the string that stands for the paravisor of a simulated VM on Azure.
func (i Image) paravisorName() string {
	return fmt.Sprint("claviger simulated paravisor ", int(i.Firmware)+1)
}

// Measurement returns the launch measurement of the image's guest. On Azure it measures the paravisor, and is the same for
// every image. On plain SEV-SNP it also covers the kernel, the initial file system and the command line.
func (i Image) Measurement() [48]byte {
	if i.Kind == enclave.SNP {
		return sha512.Sum384(measurementInput("MEASUREMENT", i.firmwareName(), i.Name, i.Version))
	}
	return sha512.Sum384(measurementInput("MEASUREMENT", i.paravisorName()))
}

// PCR returns register n of the virtual TPM in the image's VM on Azure. It panics unless n is 0 to 23. PCR 4 measures the boot
// loader and the kernel (here the program's name), and PCR 11 the parts of the image (here its name and version). The others
// are zero.
func (i Image) PCR(n int) [32]byte {
	return [azure.PCRs][32]byte{
		4:  sha256.Sum256(measurementInput("PCR4", i.Name)),
		11: sha256.Sum256(measurementInput("PCR11", i.Name, i.Version)),
	}[n]
}

// snpOrAzureTokens returns the tokens (space-separated terms) of the policy constraint for an image on SEV-SNP or on Azure,
// and nil for other kinds.
func (i Image) snpOrAzureTokens() []string {
	measurement := i.Measurement()
	launch := "SNP:" + hex.EncodeToString(measurement[:])
	switch i.Kind {
	case enclave.SNP:
		if i.InitData != [48]byte{} {
			return []string{launch, "KERNEL_HASHES", fmt.Sprintf("HOSTDATA:%x", i.InitData[:32])}
		}
		return []string{launch, "KERNEL_HASHES"}
	case enclave.AzureTDX:
		launch = "TD:" + hex.EncodeToString(measurement[:])
	case enclave.AzureSNP: // launch already has the right prefix
	default:
		return nil
	}
	tokens := []string{launch}
	for _, n := range attest.AzurePCRs() {
		tokens = append(tokens, fmt.Sprintf("PCR%d:%x", n, i.PCR(n)))
	}
	return tokens
}

// snpReport returns the SEV-SNP report of the image.
func (i Image) snpReport(reportData [enclave.ReportDataSize]byte) snp.Report {
	r := snp.Report{
		Measurement:  i.Measurement(),
		HostData:     [32]byte(i.InitData[:]),
		ReportData:   reportData,
		PlatformInfo: snp.PlatformECC | snp.PlatformAliasCheck,
	}
	if i.Kind == enclave.AzureSNP { // one key signs the id blocks of all paravisors, and their version never decreases
		r.IDKeyDigest = sha512.Sum384(measurementInput("ID_KEY_DIGEST", "paravisor"))
		r.GuestSVN = uint32(i.Firmware) + 1
	}
	if i.Debug {
		r.Policy |= snp.PolicyDebug
	}
	return r
}

// azureVM returns the PCRs and the hardware report of the image's VM on Azure.
func (i Image) azureVM() (vm simpki.AzureVM) {
	for n := range vm.PCRs {
		vm.PCRs[n] = i.PCR(n)
	}
	if i.Kind == enclave.AzureSNP {
		vm.SNP = new(i.snpReport([enclave.ReportDataSize]byte{}))
		return vm
	}
	body := i.tdxBody([enclave.ReportDataSize]byte{})
	body.MRTD = i.Measurement()
	body.RTMR = [4][48]byte{} // the paravisor extends no RTMR
	vm.TD = &body
	return vm
}
