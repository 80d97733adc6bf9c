package azure

import (
	"bytes"
	"crypto"
	"crypto/rsa"
	_ "crypto/sha256" // the hashes that a report may name
	_ "crypto/sha512"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/cache"
)

// MaxReport bounds a report in bytes. The TPM's buffer for it has 2600 bytes.
const MaxReport = 16 << 10

// TDReportSize is the size of the TDREPORT inside the reports of TDX machines.
const TDReportSize = 1024

// Errors of parsing a report and of checking its runtime data. They are wrapped with details; match them with errors.Is.
var (
	ErrShort       = errors.New("the report is truncated")
	ErrTrailing    = errors.New("bytes after the end of the report")
	ErrMagic       = errors.New("this is not an Azure paravisor report")
	ErrVersion     = errors.New("unknown version of the report")
	ErrRuntimeData = errors.New("the hardware does not vouch for the runtime data")
	ErrVMPL        = errors.New("the hardware report was not made by the paravisor")
)

// A report consists of a header, the hardware's report, the header of the runtime data, and the runtime data in JSON.
const (
	hardwareOffset    = 32
	runtimeOffset     = hardwareOffset + snp.ReportSize
	runtimeHeaderSize = 20
	jsonOffset        = runtimeOffset + runtimeHeaderSize
)

// The hardware types that the header of the runtime data can name.
const (
	hardwareSNP = 2
	hardwareTDX = 4
)

// Report is a parsed report of the paravisor. Nothing in it is verified.
type Report struct {
	Version     uint32      // 1 or 2
	SNP         *snp.Report // exactly one of SNP and TDReport is set
	TDReport    []byte      // cannot be verified remotely; a TD quote with the same report data is the proof
	Hash        crypto.Hash // of the runtime data
	RuntimeData []byte      // JSON, byte for byte
	AK          *rsa.PublicKey
	UserData    []byte                     // 64 bytes that the guest chose; nil in old reports
	VM          map[string]json.RawMessage // what the paravisor says about the VM, such as "secure-boot"
}

// runtimeData holds the members of the runtime data's JSON that this package uses.
type runtimeData struct {
	Keys []struct {
		ID       string `json:"kid"`
		Type     string `json:"kty"`
		Exponent string `json:"e"`
		Modulus  string `json:"n"`
	} `json:"keys"`
	VM       map[string]json.RawMessage `json:"vm-configuration"`
	UserData *string                    `json:"user-data"`
}

// ParseReport decodes a report as the TPM returns it. Zeros may follow the report, because the TPM's buffer is larger.
func ParseReport(raw []byte) (*Report, error) {
	if len(raw) < jsonOffset {
		return nil, fmt.Errorf("%w: %d bytes", ErrShort, len(raw))
	}
	if len(raw) > MaxReport {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrTrailing, len(raw), MaxReport)
	}
	if string(raw[:4]) != "HCLA" {
		return nil, fmt.Errorf("%w: it begins with %x", ErrMagic, raw[:4])
	}
	r := &Report{Version: binary.LittleEndian.Uint32(raw[4:])}
	if r.Version != 1 && r.Version != 2 {
		return nil, fmt.Errorf("%w: %d, known are 1 and 2", ErrVersion, r.Version)
	}
	hardwareType, err := r.readRuntimeSection(raw[runtimeOffset:])
	if err != nil {
		return nil, err
	}

	hardware := raw[hardwareOffset:runtimeOffset]
	switch hardwareType {
	case hardwareSNP:
		r.SNP, err = snp.ParseReport(hardware)
		if err != nil {
			return nil, err
		}
	case hardwareTDX:
		r.TDReport = bytes.Clone(hardware[:TDReportSize])
	default:
		return nil, fmt.Errorf("%w: hardware of type %d, known are 2 (SEV-SNP) and 4 (TDX)", ErrVersion, hardwareType)
	}
	return r, nil
}

// readRuntimeSection decodes the runtime data and its header into r, and returns the hardware type that the header
// names. The caller has checked that section is long enough for the header.
func (r *Report) readRuntimeSection(section []byte) (hardwareType uint32, err error) {
	sectionSize := uint64(binary.LittleEndian.Uint32(section[0:]))
	version := binary.LittleEndian.Uint32(section[4:])
	hardwareType = binary.LittleEndian.Uint32(section[8:])
	hashType := binary.LittleEndian.Uint32(section[12:])
	dataSize := uint64(binary.LittleEndian.Uint32(section[16:]))
	body := section[runtimeHeaderSize:]

	if version != 1 {
		return 0, fmt.Errorf("%w: runtime data of version %d, known is 1", ErrVersion, version)
	}
	if sectionSize != dataSize+runtimeHeaderSize {
		return 0, fmt.Errorf("%w: runtime data of %d bytes in a part of %d", ErrShort, dataSize, sectionSize)
	}
	if uint64(len(body)) < dataSize {
		return 0, fmt.Errorf("%w: runtime data of %d bytes, but only %d are present", ErrShort, dataSize, len(body))
	}
	if padding := body[dataSize:]; len(bytes.TrimRight(padding, "\x00")) > 0 {
		return 0, fmt.Errorf("%w: %d of them after the runtime data", ErrTrailing, len(padding))
	}
	hashes := [...]crypto.Hash{1: crypto.SHA256, 2: crypto.SHA384, 3: crypto.SHA512}
	if hashType == 0 || hashType >= uint32(len(hashes)) {
		return 0, fmt.Errorf("%w: hash algorithm %d", ErrVersion, hashType)
	}

	r.Hash = hashes[hashType]
	r.RuntimeData = bytes.Clone(body[:dataSize])
	return hardwareType, r.readRuntimeData()
}

// parsedRuntimeData is the result of parseRuntimeData.
type parsedRuntimeData struct {
	ak       *rsa.PublicKey
	userData []byte
	vm       map[string]json.RawMessage
}

// runtimeDataCache holds the parsed runtime data of up to 256 recently seen VMs. Runtime data of more than 4 KiB is not
// cached. A VM's runtime data stays the same while the VM runs, and the VM sends it with every quote.
var runtimeDataCache = cache.New[*parsedRuntimeData](256, 4<<10)

// readRuntimeData sets the fields AK, UserData and VM from r.RuntimeData.
func (r *Report) readRuntimeData() error {
	content := cache.Content{r.RuntimeData}
	parsed, ok := runtimeDataCache.Get(content)
	if !ok {
		var err error
		parsed, err = parseRuntimeData(r.RuntimeData)
		if err != nil {
			return err
		}
		runtimeDataCache.Put(content, parsed)
	}

	// Callers may modify a report, so it must share no memory with the cache entry.
	r.AK = &rsa.PublicKey{N: new(big.Int).Set(parsed.ak.N), E: parsed.ak.E}
	r.UserData = bytes.Clone(parsed.userData)
	if parsed.vm != nil {
		r.VM = make(map[string]json.RawMessage, len(parsed.vm))
	}
	for name, value := range parsed.vm {
		r.VM[name] = bytes.Clone(value)
	}
	return nil
}

func parseRuntimeData(raw []byte) (*parsedRuntimeData, error) {
	var data runtimeData
	if err := json.Unmarshal(raw, &data); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRuntimeData, err)
	}
	parsed := &parsedRuntimeData{vm: data.VM}
	if data.UserData != nil {
		userData, err := hex.DecodeString(*data.UserData)
		if err != nil || len(userData) != 64 {
			return nil, fmt.Errorf("%w: its user data are not 64 bytes in hexadecimal", ErrRuntimeData)
		}
		parsed.userData = userData
	}

	for _, key := range data.Keys {
		if key.ID != "HCLAkPub" {
			continue
		}
		if parsed.ak != nil {
			return nil, fmt.Errorf("%w: it names two attestation keys", ErrRuntimeData)
		}
		isRSA := key.Type == "RSA" && key.Exponent == "AQAB" // "AQAB" is 65537 in Base64
		modulus, err := base64.RawURLEncoding.DecodeString(key.Modulus)
		if err != nil || !isRSA || !isAcceptableModulus(modulus) {
			return nil, fmt.Errorf("%w: its attestation key is not RSA with 2048 to 4096 bits", ErrRuntimeData)
		}
		parsed.ak = &rsa.PublicKey{N: new(big.Int).SetBytes(modulus), E: 65537}
	}
	if parsed.ak == nil {
		return nil, fmt.Errorf("%w: it names no attestation key", ErrRuntimeData)
	}
	return parsed, nil
}

// isAcceptableModulus reports whether a big-endian RSA modulus has 2048 to 4096 bits and has its top bit set.
func isAcceptableModulus(modulus []byte) bool {
	return len(modulus) >= 2048/8 && len(modulus) <= 4096/8 && modulus[0] >= 0x80
}

// Vouched checks that the hardware's report binds the runtime data, and with it the attestation key. The caller must take
// reportData from the verified SNP report or TD quote.
//
// With SEV-SNP the report must come from the highest privilege level, at which the paravisor runs. The guest's own
// operating system could request a report for any runtime data.
func (r *Report) Vouched(reportData [64]byte) error {
	if r.SNP != nil && r.SNP.VMPL != 0 {
		return fmt.Errorf("%w: it was requested at VMPL %d", ErrVMPL, r.SNP.VMPL)
	}
	h := r.Hash.New()
	h.Write(r.RuntimeData)
	var want [64]byte
	h.Sum(want[:0]) // writes the hash to the front of want; the rest stays zero
	if reportData != want {
		return fmt.Errorf("%w: its hash is not the report data", ErrRuntimeData)
	}
	return nil
}

// StatelessTPM reports whether the paravisor says that it creates a new virtual TPM at each start. A TPM that is not
// stateless loads its state from a file that the host provides, so the host may know the attestation key. If the
// paravisor says nothing on the matter, StatelessTPM returns false.
//
// It is not enough that "tpm-persisted" is false. With a sealing policy, OpenHCL reports false and still loads the state
// (openvmm, no_persistent_secrets).
func (r *Report) StatelessTPM() bool {
	sealing, hasSealingPolicy := r.VM["hardware-sealing-policy"]
	noSealing := !hasSealingPolicy || string(sealing) == `"none"`
	return string(r.VM["tpm-persisted"]) == "false" && noSealing
}
