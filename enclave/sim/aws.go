package sim

import (
	"bytes"
	"crypto/sha512"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/enclave"
)

// NitroPCR returns the value of PCR n for the image on AWS. It panics unless n is 0 to 23.
//
// For an instance (enclave.NitroTPM), PCRs 0, 1 and 7 measure AWS's firmware, 4 the whole image, 9 its initial file system,
// and 11 its parts. For an enclave (enclave.Nitro), PCR 0 measures the image, 1 the kernel, 2 the application, and 3 the
// parent instance's IAM role, which Image.Signer represents here. An enclave's documents also have the parent's instance id
// in PCR 4, and in debug mode they have zeros in PCRs 0, 1 and 2.
func (i Image) NitroPCR(n int) [48]byte {
	sum := func(parts ...string) [48]byte {
		return sha512.Sum384(measurementInput(fmt.Sprint(i.Kind, " PCR", n), parts...))
	}
	code := sum(i.Name, i.Version)
	if i.Kind == enclave.Nitro {
		return [24][48]byte{0: code, 1: sum("kernel"), 2: code, 3: sum(i.Signer)}[n]
	}

	separator := sha512.Sum384(make([]byte, 4))
	empty := extendZero(separator[:]) // a PCR into which the firmware has measured only the separator
	firmware := sum(i.firmwareName())
	pcrs := [24][48]byte{
		0:  firmware,
		1:  firmware,
		2:  empty,
		3:  empty,
		4:  code,
		5:  sum("partitions"),
		6:  empty,
		7:  firmware,
		9:  code,
		11: code,
	}
	for unused := 17; unused <= 22; unused++ { // the PCRs of a dynamic launch start as all ones
		pcrs[unused] = [48]byte(bytes.Repeat([]byte{0xff}, 48))
	}
	return pcrs[n]
}

// extendZero returns the value of a zero register after it has been extended with data.
func extendZero(data []byte) [48]byte { return sha512.Sum384(append(make([]byte, 48), data...)) }

// awsTokens returns the tokens (space-separated terms) of the policy constraint for an image on AWS.
func (i Image) awsTokens() []string {
	name := "NITRO"
	leadingPCR := 0 // the PCR of the leading token
	registers := attest.NitroPCRs()
	if i.Kind == enclave.NitroTPM {
		name = "NITROTPM"
		leadingPCR = 4
		registers = attest.NitroTPMPCRs()
	}
	tokens := []string{fmt.Sprintf("%s:%x", name, i.NitroPCR(leadingPCR))}
	for _, n := range registers {
		if n != leadingPCR {
			tokens = append(tokens, fmt.Sprintf("%s_PCR%d:%x", name, n, i.NitroPCR(n)))
		}
	}
	return tokens
}

// SetNitroFault sets a function that changes each of the machine's AWS attestation documents before it is signed. For
// example, it can shorten the leaf certificate's life, or shift AWS's clock. Nil removes the fault.
func (m *Machine) SetNitroFault(fault func(*simpki.NitroDocument)) { m.nitroFault.Store(&fault) }

// quoteNitro returns an AWS attestation document with the current time of the simulation.
func (e *Enclave) quoteNitro(reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	m := e.machine
	d := simpki.NitroDocument{
		TPM:      e.image.Kind == enclave.NitroTPM,
		At:       m.world.Now(),
		PCRs:     map[int][]byte{},
		UserData: reportData[:],
	}
	for n := range 24 {
		value := e.image.NitroPCR(n)
		switch {
		case d.TPM: // an instance reports all PCRs unchanged
		case n >= 16: // an enclave shows only its locked registers
			continue
		case n == 4: // the parent's instance id
			value = extendZero([]byte(m.platform.InstanceID()))
		case n <= 2 && e.image.Debug: // debug mode hides the code's measurements
			value = [48]byte{}
		}
		d.PCRs[n] = value[:]
	}
	if fault := m.nitroFault.Load(); fault != nil && *fault != nil {
		(*fault)(&d)
	}
	return m.platform.QuoteNitro(d)
}
