package api

import (
	"bytes"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"slices"
)

// registerSize is the size in bytes of MRTD, an RTMR, the MEASUREMENT of SEV-SNP, and a PCR on AWS.
const registerSize = sha512.Size384

// Build splits the record's measurement into its registers. It leaves out the registers that the record does not have, as in
// records of earlier releases. The measurement is the concatenation of:
//
//   - for SGX, MRENCLAVE;
//   - for TDX, MRTD, RTMR0 to RTMR3, and MRCONFIGID unless that is zero (up to 0.10.0, only MRTD);
//   - for SEV-SNP, MEASUREMENT and HOST_DATA;
//   - on Azure, the measurement of the paravisor, and PCRs 4, 7, 8, 9, 11, 12 and 2 (up to 0.10.0, without PCR2);
//   - for an EC2 instance, PCRs 2, 4, 8, 9, 11 and 12, and for a Nitro Enclave, PCRs 0 to 2.
func (r *Record) Build() Build {
	firstSize := min(registerSize, len(r.Measurement))
	b := Build{TEE: r.TEE, Measurement: hex.EncodeToString(r.Measurement[:firstSize])}
	rest := r.Measurement[firstSize:]
	switch r.TEE {
	case "tdx":
		rtmrsSize := min(4*registerSize, len(rest))
		for register := range slices.Chunk(rest[:rtmrsSize], registerSize) {
			b.RTMR = append(b.RTMR, hex.EncodeToString(register))
		}
		b.ConfigID = hex.EncodeToString(rest[rtmrsSize:])
	case "snp":
		if !bytes.Equal(rest, make([]byte, len(rest))) { // host data that is all zero is left out
			b.HostData = hex.EncodeToString(rest)
		}
	case "azure-snp", "azure-tdx":
		b.PCRs = splitPCRs(rest, sha256.Size, []int{4, 7, 8, 9, 11, 12, 2})
	case "nitro-tpm":
		b.PCRs = splitPCRs(r.Measurement, registerSize, []int{2, 4, 8, 9, 11, 12})
		b.Measurement = b.PCRs[4] // PCR4 measures the boot image
	case "nitro":
		b.PCRs = splitPCRs(r.Measurement, registerSize, []int{0, 1, 2})
	}
	return b
}

// splitPCRs splits concatenated PCRs of one size, and returns them in hex by their numbers.
func splitPCRs(values []byte, size int, numbers []int) map[int]string {
	pcrs := make(map[int]string)
	for i := range min(len(numbers), len(values)/size) {
		pcrs[numbers[i]] = hex.EncodeToString(values[i*size : (i+1)*size])
	}
	return pcrs
}
