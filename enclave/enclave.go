package enclave

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
)

// Kind identifies a kind of trusted execution environment. The zero Kind is invalid.
type Kind string

// The kinds of environment. A simulated image has one of the hardware kinds, which selects the format of its evidence. A
// running simulated enclave reports Sim, so that no caller mistakes it for hardware.
const (
	SGX      Kind = "sgx"
	TDX      Kind = "tdx"
	SNP      Kind = "snp"       // a guest under AMD SEV-SNP
	AzureSNP Kind = "azure-snp" // a confidential VM on Azure, with AMD SEV-SNP
	AzureTDX Kind = "azure-tdx" // a confidential VM on Azure, with Intel TDX
	Nitro    Kind = "nitro"     // an AWS Nitro Enclave
	NitroTPM Kind = "nitro-tpm" // an EC2 instance with NitroTPM
	Sim      Kind = "sim"
)

// ReportDataSize is the size in bytes of the data that a quote binds.
const ReportDataSize = 64

// MaxLabel is the longest label, in bytes, that SealingKey accepts.
const MaxLabel = 255

// SealingKeySize is the size in bytes of every sealing key.
const SealingKeySize = 32

var (
	// ErrUnsupported is returned if the environment cannot do what is asked: for example, TDX has no sealing key, or the
	// process does not run on the hardware. The wrapping error gives the reason.
	ErrUnsupported = errors.New("not supported by this environment")

	// ErrLabel is returned for a sealing-key label that is empty or longer than
	// MaxLabel bytes.
	ErrLabel = errors.New("sealing key label must have 1 to 255 bytes")
)

// TEE is the environment that this process runs in.
//
// Implementations are safe for concurrent use.
type TEE interface {
	// Kind returns the kind of the environment. This is only the process's own claim. Only a verified quote proves it to
	// others.
	Kind() Kind

	// Quote returns evidence that binds reportData and the identity of this enclave. The evidence is a quote in Intel's format
	// (SGX v3, TDX v4 or later), an AWS attestation document, or the result of attest.SNPEvidence or attest.AzureEvidence.
	//
	// Evidence passes through the host, which could substitute that of another enclave. Quote returns an error for such
	// evidence, even if it is genuine. It fails with ErrUnsupported without the hardware, and with ctx's error once ctx is done.
	Quote(ctx context.Context, reportData [ReportDataSize]byte) ([]byte, error)

	// SealingKey returns a key of SealingKeySize bytes that only this enclave's identity on this machine can obtain. Each label
	// yields a different key. The key can protect the integrity and secrecy of data that the host stores, but it gives no
	// rollback protection. SealingKey fails with ErrLabel, or with ErrUnsupported if the platform has no such key (as on TDX).
	SealingKey(ctx context.Context, label string) (secret.Key, error)
}

// ParseKind parses the text form of a Kind. The text must match exactly.
func ParseKind(text string) (Kind, error) {
	switch k := Kind(text); k {
	case SGX, TDX, SNP, AzureSNP, AzureTDX, NitroTPM, Nitro, Sim:
		return k, nil
	}
	return "", fmt.Errorf("unknown kind of enclave %.32q: use sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm, nitro or sim", text)
}

// CheckLabel returns ErrLabel unless label can name a sealing key. It is for
// implementations of TEE.
func CheckLabel(label string) error {
	if len(label) == 0 || len(label) > MaxLabel {
		return fmt.Errorf("%w, it has %d", ErrLabel, len(label))
	}
	return nil
}
