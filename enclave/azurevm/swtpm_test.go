package azurevm

import (
	"crypto/rsa"
	"math/big"
	"testing"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/testing/swtpmtest"
)

// TestSWTPM makes a quote with an independent TPM implementation: swtpm, provisioned as Azure's paravisor would.
func TestSWTPM(t *testing.T) {
	v := newVM(t, attest.AzureSNP)
	v.open = swtpmtest.Start(t)
	provisionTPM(t, v)
	data := [64]byte{7}
	raw, err := v.openTEE(t).Quote(t.Context(), data)
	if err != nil {
		t.Fatal(err)
	}
	if c := v.verifyEvidence(t, raw); c.ReportData != data || c.TEE != attest.AzureSNP {
		t.Errorf("claims = %+v, want Azure SEV-SNP with the requested report data", c)
	}
	// The first write defines the guest's index, and the second finds it. The paravisor reads it as the owner.
	tee := v.openTEE(t)
	for _, userData := range [][64]byte{{1, 63: 1}, {2, 63: 2}} {
		if err := tee.writeUserData(userData); err != nil {
			t.Fatal(err)
		}
		tpm, err := tee.openTPM()
		if err != nil {
			t.Fatal(err)
		}
		got, err := readNV(tpm, userDataIndex)
		tpm.Close()
		if err != nil || string(got) != string(userData[:]) {
			t.Errorf("the index has %x, %v", got, err)
		}
	}
}

// provisionTPM does what Azure's paravisor does before a VM begins: it makes the attestation key, and writes its report.
func provisionTPM(t *testing.T, v *vm) {
	t.Helper()
	device, err := v.open()
	if err != nil {
		t.Fatal(err)
	}
	tpm := transport.FromReadWriteCloser(device)
	defer tpm.Close()
	owner := tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: tpm2.PasswordAuth(nil)}
	scheme := tpm2.TPMTRSAScheme{Scheme: tpm2.TPMAlgRSASSA, Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgRSASSA, &tpm2.TPMSSigSchemeRSASSA{HashAlg: tpm2.TPMAlgSHA256})}
	key, err := tpm2.CreatePrimary{PrimaryHandle: owner, InPublic: tpm2.New2B(tpm2.TPMTPublic{
		Type: tpm2.TPMAlgRSA, NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{FixedTPM: true, FixedParent: true, SensitiveDataOrigin: true, UserWithAuth: true, Restricted: true, SignEncrypt: true},
		Parameters:       tpm2.NewTPMUPublicParms(tpm2.TPMAlgRSA, &tpm2.TPMSRSAParms{Scheme: scheme, KeyBits: 2048}),
	})}.Execute(tpm)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (tpm2.EvictControl{Auth: owner, ObjectHandle: tpm2.NamedHandle{Handle: key.ObjectHandle, Name: key.Name}, PersistentHandle: attestationKey}).Execute(tpm); err != nil {
		t.Fatal(err)
	}
	public, err := key.OutPublic.Contents()
	if err != nil {
		t.Fatal(err)
	}
	modulus, err := public.Unique.RSA()
	if err != nil {
		t.Fatal(err)
	}
	ak := &rsa.PublicKey{N: new(big.Int).SetBytes(modulus.Buffer), E: 65537}
	if v.paravisor, err = v.newPlatform(t, "m").Paravisor(v.state, ak); err != nil {
		t.Fatal(err)
	}
	size := uint16(len(v.paravisor.Report)) // Azure's index has 2600 bytes, more than this TPM allows
	if _, err := (tpm2.NVDefineSpace{AuthHandle: owner, PublicInfo: tpm2.New2B(tpm2.TPMSNVPublic{
		NVIndex: reportIndex, NameAlg: tpm2.TPMAlgSHA256, DataSize: size,
		Attributes: tpm2.TPMANV{OwnerWrite: true, OwnerRead: true, AuthRead: true, AuthWrite: true, NoDA: true},
	})}).Execute(tpm); err != nil {
		t.Fatal(err)
	}
	for at := 0; at < int(size); at += nvChunk {
		index, err := tpm2.NVReadPublic{NVIndex: reportIndex}.Execute(tpm) // its name changes with the first write
		if err != nil {
			t.Fatal(err)
		}
		part := v.paravisor.Report[at:min(at+nvChunk, int(size))]
		if _, err := (tpm2.NVWrite{AuthHandle: owner, NVIndex: tpm2.NamedHandle{Handle: reportIndex, Name: index.NVName}, Data: tpm2.TPM2BMaxNVBuffer{Buffer: part}, Offset: uint16(at)}).Execute(tpm); err != nil {
			t.Fatal(err)
		}
	}
}
