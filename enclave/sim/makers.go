package sim

import (
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
)

// paravisor stands for the firmware below a simulated VM on Azure.
func (i Image) paravisor() string {
	return fmt.Sprint("claviger simulated paravisor ", int(i.Firmware)+1)
}

// Measurement is what SEV-SNP measures at the launch of the image's guest. On Azure that is the paravisor: the same for every
// image. Elsewhere it covers kernel, initial file system and command line.
func (i Image) Measurement() [48]byte {
	if i.Kind == enclave.SNP {
		return sha512.Sum384(measured("MEASUREMENT", i.firmware(), i.Name, i.Version))
	}
	return sha512.Sum384(measured("MEASUREMENT", i.paravisor()))
}

// PCR returns register n of the virtual TPM that an image's VM on Azure has: 4 the boot loader with the kernel (here: the program's
// name), 11 the parts of its image (name and version). The others are zero. Another n than 0 to 23 panics.
func (i Image) PCR(n int) [32]byte {
	return [azure.PCRs][32]byte{
		4:  sha256.Sum256(measured("PCR4", i.Name)),
		11: sha256.Sum256(measured("PCR11", i.Name, i.Version)),
	}[n]
}

// otherMakers are the tokens of the constraint for an image on machines of AMD's or on Azure, nil for other kinds.
func (i Image) otherMakers() []string {
	hardware := i.Measurement()
	launch := "SNP:" + hex.EncodeToString(hardware[:])
	switch i.Kind {
	case enclave.SNP:
		if i.InitData != [48]byte{} {
			return []string{launch, "KERNEL_HASHES", fmt.Sprintf("HOSTDATA:%x", i.InitData[:32])}
		}
		return []string{launch, "KERNEL_HASHES"}
	case enclave.AzureTDX:
		launch = "TD:" + hex.EncodeToString(hardware[:])
	case enclave.AzureSNP:
	default:
		return nil
	}
	tokens := []string{launch}
	for _, n := range attest.AzurePCRs() {
		tokens = append(tokens, fmt.Sprintf("PCR%d:%x", n, i.PCR(n)))
	}
	return tokens
}

// guest returns the SEV-SNP report of the image.
func (i Image) guest(reportData [enclave.ReportDataSize]byte) snp.Report {
	r := snp.Report{Measurement: i.Measurement(), HostData: [32]byte(i.InitData[:]), ReportData: reportData, PlatformInfo: snp.PlatformECC | snp.PlatformAliasCheck}
	if i.Kind == enclave.AzureSNP { // one key signs the id blocks of all paravisors, and their version never falls
		r.IDKeyDigest, r.GuestSVN = sha512.Sum384(measured("ID_KEY_DIGEST", "paravisor")), uint32(i.Firmware)+1
	}
	if i.Debug {
		r.Policy |= snp.PolicyDebug
	}
	return r
}

// vm returns what the image's VM on Azure shows.
func (i Image) vm() (vm simpki.AzureVM) {
	for n := range vm.PCRs {
		vm.PCRs[n] = i.PCR(n)
	}
	if i.Kind == enclave.AzureSNP {
		vm.SNP = new(i.guest([enclave.ReportDataSize]byte{}))
		return vm
	}
	body := i.body([enclave.ReportDataSize]byte{})
	body.MRTD, body.RTMR = i.Measurement(), [4][48]byte{} // the paravisor measures nothing there
	vm.TD = &body
	return vm
}
