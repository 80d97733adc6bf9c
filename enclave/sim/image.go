package sim

import (
	"crypto/sha256"
	"crypto/sha512"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/framing"
)

// MaxField is the longest Name, Signer or Version of an image, in bytes.
const MaxField = 255

// ErrImage is returned by Machine.Launch for an image that cannot run.
var ErrImage = errors.New("sim: invalid image")

// Image is what runs in a simulated enclave: it stands for the code, whose
// measurements are hashes of the fields here. Two images with equal Kind, Name
// and Version are the same code; who signed it, and whether it runs in debug
// mode, is not part of the code's measurement on hardware either.
type Image struct {
	Kind    enclave.Kind // any but enclave.Sim: the format of the evidence
	Name    string       // of the program; required
	Version string       // of the program
	Signer  string       // names the signing key behind MRSIGNER on SGX, and the parent's role of a Nitro Enclave
	ProdID  uint16       // ISVPRODID; SGX only
	SVN     uint16       // ISVSVN; SGX only
	Debug   bool         // the host can read the memory; policies deny it unless they ask for it
	// Firmware counts the provider's updates of the firmware below a VM. Machine.Launch sets it to the machine's: see
	// World.UpdateVMFirmware. Set it yourself to compute the measurements of a later firmware. Enclaves have none.
	Firmware uint16
	// InitData is the hash of a pod's init data. It is MRCONFIGID on TDX, and its first 32 bytes are HOST_DATA on SEV-SNP.
	InitData [48]byte
}

// App returns the image that the command line plays under a name alone, as in
// --image orders: an SGX enclave, version 1, signed by nobody in particular. An
// Image without a version is another program.
func App(name string) Image { return Image{Kind: enclave.SGX, Name: name, Version: "1"} }

// firmware stands for the virtual firmware of the image's VM. MRTD measures no more than that.
func (i Image) firmware() string {
	return fmt.Sprint("claviger simulated firmware ", int(i.Firmware)+1)
}

// measured returns the framed bytes that a measurement hashes.
func measured(register string, parts ...string) []byte {
	values := [][]byte{[]byte(register)}
	for _, part := range parts {
		values = append(values, []byte(part))
	}
	return framing.Fields("claviger/sim/measurement/v1", values...)
}

// MREnclave is the SGX measurement of the image's code.
func (i Image) MREnclave() [32]byte { return sha256.Sum256(measured("MRENCLAVE", i.Name, i.Version)) }

// MRSigner is the hash of the key that signed the image.
func (i Image) MRSigner() [32]byte { return sha256.Sum256(measured("MRSIGNER", i.Signer)) }

// MRTD is the measurement of the TD's firmware: the same for every image, which is
// why it alone proves little.
func (i Image) MRTD() [48]byte { return sha512.Sum384(measured("MRTD", i.firmware())) }

// RTMR returns run-time measurement register n, 0 to 3, of the image's TD: 0 the
// firmware's configuration, 1 the kernel (here: the program's name), 2 its command
// line and initial file system (name and version), 3 what the program extends
// (nothing). Another n panics.
func (i Image) RTMR(n int) [48]byte {
	return [4][48]byte{
		sha512.Sum384(measured("RTMR0", i.firmware())),
		sha512.Sum384(measured("RTMR1", i.Name)),
		sha512.Sum384(measured("RTMR2", i.Name, i.Version)),
	}[n]
}

// Constraint returns the inline policy constraint that exactly this image
// satisfies, in canonical form: `C:<mrenclave> SEC:STALE` for SGX,
// `TD:<mrtd> RTMR1:… RTMR2:… SEC:STALE` for TDX, `SNP:<measurement> KERNEL_HASHES SEC:STALE`
// for SEV-SNP, the paravisor's measurement with PCRs for Azure, and SEC:INSECURE instead for a debug
// image. STALE is the language's default, which the canonical form spells out: it
// accepts platforms that miss updates. On AWS it is `NITROTPM:<pcr4> …` or `NITRO:<pcr0> …`, and no constraint admits
// a debug enclave. An image of another kind has no constraint: "".
func (i Image) Constraint() string {
	var tokens []string
	switch i.Kind {
	case enclave.SGX:
		m := i.MREnclave()
		tokens = append(tokens, "C:"+hex.EncodeToString(m[:]))
	case enclave.TDX:
		m, r1, r2 := i.MRTD(), i.RTMR(1), i.RTMR(2)
		tokens = append(tokens, "TD:"+hex.EncodeToString(m[:]), "RTMR1:"+hex.EncodeToString(r1[:]),
			"RTMR2:"+hex.EncodeToString(r2[:]))
		if i.InitData != [48]byte{} {
			tokens = append(tokens, fmt.Sprintf("MRCONFIGID:%x", i.InitData))
		}
	case enclave.Nitro, enclave.NitroTPM:
		return strings.Join(append(i.awsTokens(), "SEC:STALE"), " ")
	default:
		if tokens = i.otherMakers(); tokens == nil {
			return ""
		}
	}
	if i.Debug {
		return strings.Join(append(tokens, "SEC:INSECURE"), " ")
	}
	return strings.Join(append(tokens, "SEC:STALE"), " ")
}

// check returns ErrImage unless the image can be launched.
func (i Image) check() error {
	if i.Constraint() == "" {
		return fmt.Errorf("%w: kind %.32q; use sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro", ErrImage, i.Kind)
	}
	if i.Debug && i.Kind == enclave.NitroTPM {
		return fmt.Errorf("%w: an instance with NitroTPM has no debug mode", ErrImage)
	}
	if i.Name == "" {
		return fmt.Errorf("%w: it has no name", ErrImage)
	}
	if len(i.Name) > MaxField || len(i.Signer) > MaxField || len(i.Version) > MaxField {
		return fmt.Errorf("%w: name, signer or version is longer than %d bytes", ErrImage, MaxField)
	}
	return nil
}

// SGX attributes of a report: flags INIT and MODE64BIT, DEBUG if asked for, and an
// XFRM of x87, SSE, AVX and AVX-512 (Intel SDM volume 3D, "ATTRIBUTES").
const (
	flagsProduction = 0x05
	flagDebug       = 0x02
	xfrm            = 0xe7
)

// report returns the SGX report body of the image.
func (i Image) report(reportData [enclave.ReportDataSize]byte) sgx.Report {
	r := sgx.Report{
		MREnclave: i.MREnclave(), MRSigner: i.MRSigner(), ISVProdID: i.ProdID, ISVSVN: i.SVN, ReportData: reportData,
	}
	r.Attributes[0], r.Attributes[8] = flagsProduction, xfrm
	if i.Debug {
		r.Attributes[0] |= flagDebug
	}
	return r
}

// TD attributes and extended features of a body: SEPT_VE_DISABLE (bit 28), without
// which the host can inject faults into the TD, DEBUG (bit 0) if asked for, and an
// XFAM of x87, SSE, AVX, AVX-512, PKRU, CET and AMX (Intel TDX module ABI
// specification, "ATTRIBUTES" and "XFAM").
const (
	attributeSEPTVEDisable = 1 << 28
	attributeDebug         = 1 << 0
	xfam                   = 0x602e7
)

// body returns the TD report body of the image.
func (i Image) body(reportData [enclave.ReportDataSize]byte) tdx.Body {
	b := tdx.Body{MRTD: i.MRTD(), MRConfigID: i.InitData, ReportData: reportData}
	for n := range b.RTMR {
		b.RTMR[n] = i.RTMR(n)
	}
	attributes := uint64(attributeSEPTVEDisable)
	if i.Debug {
		attributes |= attributeDebug
	}
	binary.LittleEndian.PutUint64(b.TDAttributes[:], attributes)
	binary.LittleEndian.PutUint64(b.XFAM[:], xfam)
	return b
}
