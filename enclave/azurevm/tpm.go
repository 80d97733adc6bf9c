package azurevm

import (
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"github.com/claviger/claviger/attest/azure"
)

// What Azure's paravisor puts into the TPM.
const (
	reportIndex    = tpm2.TPMHandle(0x01400001)
	userDataIndex  = tpm2.TPMHandle(0x01400002) // the guest defines it; its 64 bytes go into the next report
	attestationKey = tpm2.TPMHandle(0x81000003)
)

// nvChunk is how much of an index one command reads; TPMs have to give so much.
const nvChunk = 512

// readNV reads a whole index, as its owner.
func readNV(tpm transport.TPM, index tpm2.TPMHandle) ([]byte, error) {
	public, err := tpm2.NVReadPublic{NVIndex: index}.Execute(tpm)
	if err != nil {
		return nil, fmt.Errorf("NV index %#x: %w", uint32(index), err)
	}
	contents, err := public.NVPublic.Contents()
	if err != nil {
		return nil, err
	}
	if contents.DataSize > azure.MaxReport {
		return nil, fmt.Errorf("NV index %#x has %d bytes", uint32(index), contents.DataSize)
	}
	out := make([]byte, 0, contents.DataSize)
	for len(out) < int(contents.DataSize) {
		part, err := tpm2.NVRead{
			AuthHandle: tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: tpm2.PasswordAuth(nil)},
			NVIndex:    tpm2.NamedHandle{Handle: index, Name: public.NVName},
			Size:       min(nvChunk, contents.DataSize-uint16(len(out))), Offset: uint16(len(out)),
		}.Execute(tpm)
		if err != nil {
			return nil, fmt.Errorf("NV index %#x: %w", uint32(index), err)
		}
		if len(part.Data.Buffer) == 0 {
			return nil, fmt.Errorf("NV index %#x ends after %d bytes", uint32(index), len(out))
		}
		out = append(out, part.Data.Buffer...)
	}
	return out, nil
}

// writeNV fills an index, as its owner. It defines the index if there is none.
func writeNV(tpm transport.TPM, index tpm2.TPMHandle, data []byte) error {
	owner := tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: tpm2.PasswordAuth(nil)}
	public, err := tpm2.NVReadPublic{NVIndex: index}.Execute(tpm)
	if errors.Is(err, tpm2.TPMRCHandle) {
		_, err = tpm2.NVDefineSpace{AuthHandle: owner, PublicInfo: tpm2.New2B(tpm2.TPMSNVPublic{
			NVIndex: index, NameAlg: tpm2.TPMAlgSHA256, DataSize: uint16(len(data)),
			Attributes: tpm2.TPMANV{OwnerWrite: true, OwnerRead: true, AuthWrite: true, AuthRead: true}, // the paravisor reads as the owner
		})}.Execute(tpm)
		if err == nil || errors.Is(err, tpm2.TPMRCNVDefined) { // another program was faster
			public, err = tpm2.NVReadPublic{NVIndex: index}.Execute(tpm)
		}
	}
	if err == nil {
		_, err = tpm2.NVWrite{AuthHandle: owner, NVIndex: tpm2.NamedHandle{Handle: index, Name: public.NVName}, Data: tpm2.TPM2BMaxNVBuffer{Buffer: data}}.Execute(tpm)
	}
	if err != nil {
		return fmt.Errorf("NV index %#x: %w", uint32(index), err)
	}
	return nil
}

// selected is a selection of PCRs of the SHA-256 bank.
func selected(pcrs ...uint) tpm2.TPMLPCRSelection {
	return tpm2.TPMLPCRSelection{PCRSelections: []tpm2.TPMSPCRSelection{{Hash: tpm2.TPMAlgSHA256, PCRSelect: tpm2.PCClientCompatible.PCRs(pcrs...)}}}
}

// readPCRs reads all registers. A TPM gives at most 8 at once.
func readPCRs(tpm transport.TPM) (values [azure.PCRs][sha256.Size]byte, err error) {
	for n := uint(0); n < azure.PCRs; {
		answer, err := tpm2.PCRRead{PCRSelectionIn: selected(n, n+1, n+2, n+3)}.Execute(tpm)
		if err != nil {
			return values, fmt.Errorf("PCR %d: %w", n, err)
		}
		if len(answer.PCRValues.Digests) != 4 {
			return values, fmt.Errorf("PCR %d: the TPM has no bank for SHA-256", n)
		}
		for _, digest := range answer.PCRValues.Digests {
			if copy(values[n][:], digest.Buffer) != sha256.Size {
				return values, fmt.Errorf("PCR %d has %d bytes", n, len(digest.Buffer))
			}
			n++
		}
	}
	return values, nil
}

// quote lets the attestation key sign all registers and a challenge.
func quote(tpm transport.TPM, challenge []byte) (message, signature []byte, err error) {
	public, err := tpm2.ReadPublic{ObjectHandle: attestationKey}.Execute(tpm)
	if err != nil {
		return nil, nil, fmt.Errorf("attestation key: %w", err)
	}
	all := make([]uint, azure.PCRs)
	for n := range all {
		all[n] = uint(n)
	}
	answer, err := tpm2.Quote{
		SignHandle:     tpm2.AuthHandle{Handle: attestationKey, Name: public.Name, Auth: tpm2.PasswordAuth(nil)},
		QualifyingData: tpm2.TPM2BData{Buffer: challenge},
		InScheme: tpm2.TPMTSigScheme{
			Scheme: tpm2.TPMAlgRSASSA, Details: tpm2.NewTPMUSigScheme(tpm2.TPMAlgRSASSA, &tpm2.TPMSSchemeHash{HashAlg: tpm2.TPMAlgSHA256}),
		},
		PCRSelect: selected(all...),
	}.Execute(tpm)
	if err != nil {
		return nil, nil, fmt.Errorf("quote: %w", err)
	}
	rsa, err := answer.Signature.Signature.RSASSA()
	if err != nil {
		return nil, nil, fmt.Errorf("quote: %w", err)
	}
	return answer.Quoted.Bytes(), rsa.Sig.Buffer, nil
}
