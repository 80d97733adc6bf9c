package azurevm

import (
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"github.com/claviger/claviger/internal/azure"
)

// Handles of the TPM objects that Azure's paravisor provides or reads.
const (
	reportIndex    = tpm2.TPMHandle(0x01400001)
	userDataIndex  = tpm2.TPMHandle(0x01400002) // the guest defines it; its 64 bytes go into the next report
	attestationKey = tpm2.TPMHandle(0x81000003)
)

// nvChunk is the number of bytes of an index that one command reads. Every TPM must support this size.
const nvChunk = 512

// readNV reads a whole NV index, with the owner's authorization.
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
			AuthHandle: ownerAuth(),
			NVIndex:    tpm2.NamedHandle{Handle: index, Name: public.NVName},
			Size:       min(nvChunk, contents.DataSize-uint16(len(out))),
			Offset:     uint16(len(out)),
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

// writeNV writes data to an NV index, with the owner's authorization. It defines the index if that does not exist.
func writeNV(tpm transport.TPM, index tpm2.TPMHandle, data []byte) error {
	public, err := ensureNV(tpm, index, uint16(len(data)))
	if err != nil {
		return fmt.Errorf("NV index %#x: %w", uint32(index), err)
	}
	write := tpm2.NVWrite{
		AuthHandle: ownerAuth(),
		NVIndex:    tpm2.NamedHandle{Handle: index, Name: public.NVName},
		Data:       tpm2.TPM2BMaxNVBuffer{Buffer: data},
	}
	if _, err := write.Execute(tpm); err != nil {
		return fmt.Errorf("NV index %#x: %w", uint32(index), err)
	}
	return nil
}

// ensureNV returns the public area of an NV index. If the index does not exist, it first defines it with the given size.
func ensureNV(tpm transport.TPM, index tpm2.TPMHandle, size uint16) (*tpm2.NVReadPublicResponse, error) {
	public, err := tpm2.NVReadPublic{NVIndex: index}.Execute(tpm)
	if !errors.Is(err, tpm2.TPMRCHandle) { // success, or an error other than "no such index"
		return public, err
	}
	define := tpm2.NVDefineSpace{
		AuthHandle: ownerAuth(),
		PublicInfo: tpm2.New2B(tpm2.TPMSNVPublic{
			NVIndex:    index,
			NameAlg:    tpm2.TPMAlgSHA256,
			DataSize:   size,
			Attributes: tpm2.TPMANV{OwnerWrite: true, OwnerRead: true, AuthWrite: true, AuthRead: true}, // the paravisor reads as the owner
		}),
	}
	// TPMRCNVDefined means that another program has defined the index in the meantime.
	if _, err := define.Execute(tpm); err != nil && !errors.Is(err, tpm2.TPMRCNVDefined) {
		return nil, err
	}
	return tpm2.NVReadPublic{NVIndex: index}.Execute(tpm)
}

// ownerAuth authorizes a command as the TPM's owner, whose password is empty.
func ownerAuth() tpm2.AuthHandle {
	return tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: tpm2.PasswordAuth(nil)}
}

// selectPCRs returns a selection of PCRs of the SHA-256 bank.
func selectPCRs(pcrs ...uint) tpm2.TPMLPCRSelection {
	selection := tpm2.TPMSPCRSelection{Hash: tpm2.TPMAlgSHA256, PCRSelect: tpm2.PCClientCompatible.PCRs(pcrs...)}
	return tpm2.TPMLPCRSelection{PCRSelections: []tpm2.TPMSPCRSelection{selection}}
}

// readPCRs reads all PCRs of the SHA-256 bank. A TPM returns at most 8 in one response, so it reads them in groups of four.
func readPCRs(tpm transport.TPM) (values [azure.PCRs][sha256.Size]byte, err error) {
	for n := uint(0); n < azure.PCRs; {
		answer, err := tpm2.PCRRead{PCRSelectionIn: selectPCRs(n, n+1, n+2, n+3)}.Execute(tpm)
		if err != nil {
			return values, fmt.Errorf("PCR %d: %w", n, err)
		}
		if len(answer.PCRValues.Digests) != 4 {
			return values, fmt.Errorf("PCR %d: the TPM has no bank for SHA-256", n)
		}
		for _, digest := range answer.PCRValues.Digests {
			if copied := copy(values[n][:], digest.Buffer); copied != sha256.Size {
				return values, fmt.Errorf("PCR %d has %d bytes", n, len(digest.Buffer))
			}
			n++
		}
	}
	return values, nil
}

// quotePCRs has the attestation key sign all PCRs and a challenge.
func quotePCRs(tpm transport.TPM, challenge []byte) (message, signature []byte, err error) {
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
			Scheme:  tpm2.TPMAlgRSASSA,
			Details: tpm2.NewTPMUSigScheme(tpm2.TPMAlgRSASSA, &tpm2.TPMSSchemeHash{HashAlg: tpm2.TPMAlgSHA256}),
		},
		PCRSelect: selectPCRs(all...),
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
