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

// MaxReport bounds a report in bytes. The TPM's buffer has 2600.
const MaxReport = 16 << 10

// TDReportSize is the size of the TDREPORT inside the reports of TDX machines.
const TDReportSize = 1024

// Errors of reading a report and of what hangs on it, wrapped with what was found.
var (
	ErrShort       = errors.New("the report is truncated")
	ErrTrailing    = errors.New("bytes after the end of the report")
	ErrMagic       = errors.New("this is not an Azure paravisor report")
	ErrVersion     = errors.New("unknown version of the report")
	ErrRuntimeData = errors.New("the hardware does not vouch for the runtime data")
	ErrVMPL        = errors.New("the hardware report was not made by the paravisor")
)

// The layout: a header, the hardware's report, the runtime data with a header of its own.
const (
	hardwareAt = 32
	runtimeAt  = hardwareAt + snp.ReportSize
	jsonAt     = runtimeAt + 20
)

// Report is a parsed report of the paravisor. Nothing in it is verified.
type Report struct {
	Version     uint32      // 1 or 2
	SNP         *snp.Report // exactly one of the two is set
	TDReport    []byte      // proves nothing to others: a TD quote with the same report data does
	Hash        crypto.Hash // of the runtime data
	RuntimeData []byte      // JSON, byte for byte
	AK          *rsa.PublicKey
	UserData    []byte                     // 64 bytes that the guest chose; nil in old reports
	VM          map[string]json.RawMessage // what the paravisor says about the VM, such as "secure-boot"
}

// runtimeData are the parts of the JSON that are read.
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

// ParseReport decodes a report as the TPM returns it. Zeros may follow: the buffer is larger than the report.
func ParseReport(raw []byte) (*Report, error) {
	if len(raw) < jsonAt {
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
	field := func(n int) uint32 { return binary.LittleEndian.Uint32(raw[runtimeAt+4*n:]) }
	size, kind, hash, length := uint64(field(0)), field(2), field(3), uint64(field(4))
	if version := field(1); version != 1 {
		return nil, fmt.Errorf("%w: runtime data of version %d, known is 1", ErrVersion, version)
	}
	if size != length+20 {
		return nil, fmt.Errorf("%w: runtime data of %d bytes in a part of %d", ErrShort, length, size)
	}
	if uint64(len(raw)-jsonAt) < length {
		return nil, fmt.Errorf("%w: runtime data of %d bytes, but only %d are present", ErrShort, length, len(raw)-jsonAt)
	}
	data, rest := raw[jsonAt:jsonAt+length], raw[jsonAt+length:]
	if len(bytes.TrimRight(rest, "\x00")) > 0 {
		return nil, fmt.Errorf("%w: %d of them after the runtime data", ErrTrailing, len(rest))
	}
	hashes := [...]crypto.Hash{1: crypto.SHA256, 2: crypto.SHA384, 3: crypto.SHA512}
	if hash == 0 || hash >= uint32(len(hashes)) {
		return nil, fmt.Errorf("%w: hash algorithm %d", ErrVersion, hash)
	}
	r.Hash = hashes[hash]
	r.RuntimeData = bytes.Clone(data)
	if err := r.readRuntimeData(); err != nil {
		return nil, err
	}
	hardware := raw[hardwareAt:runtimeAt]
	switch kind {
	case 2:
		var err error
		if r.SNP, err = snp.ParseReport(hardware); err != nil {
			return nil, err
		}
	case 4:
		r.TDReport = bytes.Clone(hardware[:TDReportSize])
	default:
		return nil, fmt.Errorf("%w: hardware of type %d, known are 2 (SEV-SNP) and 4 (TDX)", ErrVersion, kind)
	}
	return r, nil
}

// said is what runtime data say.
type said struct {
	ak       *rsa.PublicKey
	userData []byte
	vm       map[string]json.RawMessage
}

// known holds what the runtime data of the latest VMs say. They stay as they are while a VM runs, and it shows them with every quote.
var known = cache.New[*said](256, 4<<10)

func (r *Report) readRuntimeData() error {
	content := cache.Content{r.RuntimeData}
	s, ok := known.Get(content)
	if !ok {
		var err error
		if s, err = parseRuntimeData(r.RuntimeData); err != nil {
			return err
		}
		known.Put(content, s)
	}
	// Callers may change a report. It shares nothing with the next one.
	r.AK, r.UserData = &rsa.PublicKey{N: new(big.Int).Set(s.ak.N), E: s.ak.E}, bytes.Clone(s.userData)
	if s.vm != nil {
		r.VM = make(map[string]json.RawMessage, len(s.vm))
	}
	for name, value := range s.vm {
		r.VM[name] = bytes.Clone(value)
	}
	return nil
}

func parseRuntimeData(raw []byte) (*said, error) {
	var data runtimeData
	if err := json.Unmarshal(raw, &data); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRuntimeData, err)
	}
	s := &said{vm: data.VM}
	if data.UserData != nil {
		var err error
		if s.userData, err = hex.DecodeString(*data.UserData); err != nil || len(s.userData) != 64 {
			return nil, fmt.Errorf("%w: its user data are not 64 bytes in hexadecimal", ErrRuntimeData)
		}
	}
	for _, key := range data.Keys {
		if key.ID != "HCLAkPub" {
			continue
		}
		if s.ak != nil {
			return nil, fmt.Errorf("%w: it names two attestation keys", ErrRuntimeData)
		}
		modulus, err := base64.RawURLEncoding.DecodeString(key.Modulus)
		if err != nil || key.Type != "RSA" || key.Exponent != "AQAB" || len(modulus) < 256 || len(modulus) > 512 || modulus[0] < 0x80 {
			return nil, fmt.Errorf("%w: its attestation key is not RSA with 2048 to 4096 bits", ErrRuntimeData)
		}
		s.ak = &rsa.PublicKey{N: new(big.Int).SetBytes(modulus), E: 65537}
	}
	if s.ak == nil {
		return nil, fmt.Errorf("%w: it names no attestation key", ErrRuntimeData)
	}
	return s, nil
}

// Vouched checks that the hardware vouches for the runtime data, and with it for the attestation key: reportData is that of
// the verified SNP report or TD quote. With SEV-SNP the report must come from the highest privilege level, which is the
// paravisor's; the guest's own system could have written any runtime data.
func (r *Report) Vouched(reportData [64]byte) error {
	if r.SNP != nil && r.SNP.VMPL != 0 {
		return fmt.Errorf("%w: it was requested at VMPL %d", ErrVMPL, r.SNP.VMPL)
	}
	h := r.Hash.New()
	h.Write(r.RuntimeData)
	var want [64]byte
	h.Sum(want[:0])
	if reportData != want {
		return fmt.Errorf("%w: its hash is not the report data", ErrRuntimeData)
	}
	return nil
}

// StatelessTPM reports whether the paravisor says that it makes the virtual TPM anew at each start. Otherwise the TPM's state comes from a
// file of the host's, and the host can know the attestation key. A paravisor that says nothing counts as one with state.
//
// "tpm-persisted" alone is not enough: with a sealing policy, OpenHCL says false and still loads the state (openvmm, no_persistent_secrets).
func (r *Report) StatelessTPM() bool {
	sealing, named := r.VM["hardware-sealing-policy"]
	return string(r.VM["tpm-persisted"]) == "false" && (!named || string(sealing) == `"none"`)
}
