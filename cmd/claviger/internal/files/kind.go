package files

import (
	"bytes"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/internal/textfile"
)

// Kind describes the type of a file, as a phrase for an error message. The empty Kind means unknown. A Kind is used only to
// explain why a file is refused, and never to accept one.
type Kind string

// Kinds of evidence and collateral.
const (
	WholeQuote     Kind = "a quote"
	SNPReport      Kind = "a bare SEV-SNP report, which 'claviger evidence verify snp' takes as report"
	SNPDisplay     Kind = "the text of 'snpguest display report', which cannot be verified; take the file that 'snpguest report' writes"
	HCLReport      Kind = "a report of Azure's paravisor, which 'claviger evidence verify azure-snp' and 'azure-tdx' take as hcl_report"
	AWSDocument    Kind = "an attestation document of AWS, which 'claviger evidence verify nitro-tpm' or 'nitro' takes as document"
	TDReport       Kind = "a TDREPORT, which only its own machine can verify; have it turned into a quote"
	TPMMessage     Kind = "the message of a TPM quote (tpm2_quote -m)"
	TPMSignature   Kind = "the signature of a TPM quote (tpm2_quote -s)"
	TPMPublic      Kind = "a public key of a TPM (TPM2B_PUBLIC)"
	Certificate    Kind = "a certificate"
	RevocationList Kind = "a revocation list"
	PublicKey      Kind = "a public key"
	PrivateKey     Kind = "a private key"
	Token          Kind = "a signed token (JWT), not the evidence behind it"
	WebPage        Kind = "a web page, perhaps the error of a download"
	LFSPointer     Kind = "a pointer of Git LFS; 'git lfs pull' gets the file"
)

// Kinds of files that machines boot from.
const (
	Program  Kind = "a kernel or another program for EFI"
	ELF      Kind = "a program in ELF format, such as vmlinux"
	Firmware Kind = "firmware"
	IGVM     Kind = "an IGVM file"
	EIF      Kind = "an image of a Nitro Enclave; 'nitro-cli describe-eif --eif-path FILE' prints its measurements"
	EventLog Kind = "an event log"
	IMALog   Kind = "the kernel's list of IMA; the firmware's log is " + tpmLog
	TDXTable Kind = "the ACPI table that points to the event log; the log is /sys/firmware/acpi/tables/data/CCEL"
	TPMTable Kind = "the ACPI table of a TPM; the event log is " + tpmLog
	RawDisk  Kind = "a raw disk image"
	Disk4K   Kind = "a disk image with sectors of 4096 bytes"
	MBRDisk  Kind = "a disk image with an MBR and no GPT"
	ISO      Kind = "an ISO image"
	QCOW2    Kind = "a disk image in qcow2 format" + toRaw
	VHD      Kind = "a disk image in dynamic VHD format" + toRaw
	VHDX     Kind = "a disk image in VHDX format" + toRaw
	VMDK     Kind = "a disk image in VMDK format" + toRaw
	VDI      Kind = "a disk image in VDI format" + toRaw

	tpmLog = "/sys/kernel/security/tpm0/binary_bios_measurements"
	toRaw  = "; 'qemu-img convert -O raw' makes a raw disk of it"
	unpack = "; unpack it first"
)

// IsDisk reports whether the file is a whole disk, in any format.
func (k Kind) IsDisk() bool {
	return slices.Contains([]Kind{RawDisk, Disk4K, ISO, QCOW2, VHD, VHDX, VMDK, VDI}, k)
}

// magics identify files by bytes at a fixed offset. The first match wins.
var magics = []struct {
	at    int
	magic string
	kind  Kind
}{
	{0, "claviger/evidence/", WholeQuote},
	{0, "HCLA", HCLReport},
	{0, "\xffTCG", TPMMessage},
	{2, "\xffTCG", TPMMessage},
	{0, "\x84\x44\xa1\x01\x38\x22", AWSDocument},     // COSE_Sign1 with ES384
	{0, "\xd2\x84\x44\xa1\x01\x38\x22", AWSDocument}, // the same with its CBOR tag

	{0, "QFI\xfb", QCOW2},
	{0, "conectix", VHD},
	{0, "vhdxfile", VHDX},
	{0, "KDMV", VMDK},
	{0, "# Disk DescriptorFile", VMDK},
	{0x40, "\x7f\x10\xda\xbe", VDI},

	{0, "\x1f\x8b\x08", "compressed with gzip" + unpack},
	{0, "\xfd7zXZ\x00", "compressed with xz" + unpack},
	{0, "\x28\xb5\x2f\xfd", "compressed with zstd" + unpack},
	{4, "1AY&SY", "compressed with bzip2" + unpack},
	{0, "PK\x03\x04", "a zip archive" + unpack},
	{257, "ustar", "a tar archive" + unpack},

	{0, "\x7fELF", ELF},
	{0, "IGVM", IGVM},
	{0, ".eif", EIF},
	{0x202, "HdrS", Program},
	{40, "_FVH", Firmware},
	{32, "Spec ID Event03", EventLog},
	{0, "CCEL", TDXTable},
	{0, "TDEL", TDXTable},
	{0, "TPM2", TPMTable},
	{0, "TCPA", TPMTable},
	{24, "\x06\x00\x00\x00ima-ng", IMALog},
	{24, "\x07\x00\x00\x00ima-sig", IMALog},

	{512, "EFI PART", RawDisk},
	{4096, "EFI PART", Disk4K},
	{0x8001, "CD001", ISO},
}

// phrases identify text files by a string at any position. The first match wins.
var phrases = []struct {
	phrase string
	kind   Kind
}{
	{"PRIVATE KEY-----", PrivateKey},
	{"BEGIN X509 CRL-", RevocationList},
	{"BEGIN CERTIFICATE-", Certificate},
	{"PUBLIC KEY-----", PublicKey},
	{"Attestation Report", SNPDisplay},
	{"<html", WebPage},
	{"<HTML", WebPage},
	{"git-lfs.github.com/spec", LFSPointer},
}

// KindOf identifies a file by its first MiB. It also recognizes binary data that is encoded as text, such as hex or base64.
func KindOf(raw []byte) Kind {
	raw = raw[:min(len(raw), paste.MaxFile)]
	if kind := binaryKind(raw); kind != "" {
		return kind
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return ""
	}
	isJSONObject := bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) // its strings can contain any phrase
	for _, p := range phrases {
		if !isJSONObject && bytes.Contains(text, []byte(p.phrase)) {
			return p.kind
		}
	}
	if bytes.HasPrefix(text, []byte("eyJ")) && bytes.Count(text, []byte(".")) == 2 { // "eyJ" is how a JSON object begins in base64
		return Token
	}
	decoded, _ := Binary(raw, "file") // after an error, decoded is nil and its kind is unknown
	return binaryKind(decoded)
}

func binaryKind(raw []byte) Kind {
	switch {
	case isDCAPQuote(raw):
		return WholeQuote
	case isSNPReport(raw, 0), isSNPResponse(raw):
		return SNPReport
	case len(raw) == 1024 && hasMagic(raw, 0, "\x81\x00"): // the size and the type of a TDREPORT
		return TDReport
	case isTPMSignature(raw):
		return TPMSignature
	case isTPMPublic(raw):
		return TPMPublic
	}
	for _, m := range magics {
		if hasMagic(raw, m.at, m.magic) {
			return m.kind
		}
	}
	switch {
	case isPEImage(raw):
		return Program
	case len(raw) >= paste.MaxFile && hasMagic(raw, 510, "\x55\xaa"): // the boot signature, in a large file
		return MBRDisk
	case hasMagic(raw, 0, "\x30"): // an ASN.1 SEQUENCE
		return derKind(raw)
	}
	return ""
}

func hasMagic(raw []byte, offset int, magic string) bool {
	return len(raw) >= offset && bytes.HasPrefix(raw[offset:], []byte(magic))
}

// isDCAPQuote checks the version and the type of the attestation key in the header of an SGX or TDX quote.
func isDCAPQuote(raw []byte) bool {
	const headerSize = 48
	return len(raw) > headerSize && raw[0] >= 3 && raw[0] < 9 && hasMagic(raw, 1, "\x00\x02\x00") // version 3 to 8, key type 2 (ECDSA P-256)
}

// isSNPReport checks the version and the signature algorithm of an SEV-SNP report that begins at the given offset.
func isSNPReport(raw []byte, offset int) bool {
	const reportSize, algorithmOffset = 0x4A0, 0x34
	if len(raw) < offset+reportSize {
		return false
	}
	plausibleVersion := raw[offset] >= 2 && raw[offset] < 9 && hasMagic(raw, offset+1, "\x00\x00\x00")
	return plausibleVersion && hasMagic(raw, offset+algorithmOffset, "\x01\x00\x00\x00")
}

// isSNPResponse recognizes the firmware's response message: a header with the status and the size, and then a report.
func isSNPResponse(raw []byte) bool {
	const headerSize = 32
	return hasMagic(raw, 0, "\x00\x00\x00\x00\xa0\x04\x00\x00") && isSNPReport(raw, headerSize)
}

// isTPMSignature recognizes a TPMT_SIGNATURE with the scheme RSASSA or RSAPSS.
func isTPMSignature(raw []byte) bool {
	isRSA := hasMagic(raw, 0, "\x00\x14\x00") || hasMagic(raw, 0, "\x00\x16\x00")
	const signatureOffset = 4 // after the scheme and the hash algorithm
	return isRSA && endsWithTPM2B(raw, signatureOffset)
}

// isTPMPublic recognizes a TPM2B_PUBLIC with an RSA or ECC key.
func isTPMPublic(raw []byte) bool {
	return endsWithTPM2B(raw, 0) && (hasMagic(raw, 2, "\x00\x01\x00") || hasMagic(raw, 2, "\x00\x23\x00"))
}

// endsWithTPM2B reports whether the 16-bit length at the given offset covers exactly the rest of raw.
func endsWithTPM2B(raw []byte, offset int) bool {
	const lengthSize = 2
	return len(raw) > offset+lengthSize && int(binary.BigEndian.Uint16(raw[offset:])) == len(raw)-offset-lengthSize
}

// isPEImage recognizes a DOS header that points to a PE signature.
func isPEImage(raw []byte) bool {
	const dosHeaderSize, peOffsetField = 0x40, 0x3C
	if !hasMagic(raw, 0, "MZ") || len(raw) <= dosHeaderSize {
		return false
	}
	return hasMagic(raw, int(binary.LittleEndian.Uint16(raw[peOffsetField:])), "PE\x00\x00")
}

func derKind(raw []byte) Kind {
	if _, err := x509.ParseRevocationList(raw); err == nil {
		return RevocationList
	}
	if _, err := x509.ParseCertificates(raw); err == nil {
		return Certificate
	}
	if _, err := x509.ParsePKIXPublicKey(raw); err == nil {
		return PublicKey
	}
	return ""
}

// Binary decodes binary data that is encoded as text, in any form that package paste knows. A file that is not text is
// returned unchanged. Error messages describe the data as what.
func Binary(raw []byte, what string) ([]byte, error) {
	decoded, err := paste.Binary(raw, what, "\x00") // no text begins with a NUL
	if err != nil && !IsText(raw) {
		return raw, nil
	}
	return decoded, err
}

// IsText reports whether a file is non-empty text without control characters other than white space.
func IsText(raw []byte) bool {
	text, err := textfile.Text(raw)
	isControl := func(r rune) bool { return r < '\t' || (r > '\r' && r < ' ') }
	return err == nil && len(text) > 0 && !bytes.ContainsFunc(text, isControl)
}

// Expect returns an error that names the file's kind, if that kind is known and differs from want.
func Expect(raw []byte, want Kind) error {
	if kind := KindOf(raw); kind != "" && kind != want {
		return fmt.Errorf("%w: it is %s", paste.ErrForm, kind)
	}
	return nil
}
