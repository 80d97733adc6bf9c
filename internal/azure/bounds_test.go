package azure_test

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/azure"
)

// tdxReport is a paravisor's report on TDX with this JSON.
func tdxReport(version, hash uint32, runtime string) []byte {
	raw := make([]byte, runtimeAt)
	copy(raw, "HCLA")
	binary.LittleEndian.PutUint32(raw[4:], version)
	for _, n := range []uint32{uint32(len(runtime)) + 20, 1, 4, hash, uint32(len(runtime))} {
		raw = binary.LittleEndian.AppendUint32(raw, n)
	}
	return append(raw, runtime...)
}

// runtimeData returns JSON with an RSA modulus of the given size and first byte. more is empty, or a comma and further members.
func runtimeData(size int, first byte, more string) string {
	modulus := append([]byte{first}, make([]byte, size-1)...)
	return fmt.Sprintf(`{"keys":[{"kid":"HCLAkPub","kty":"RSA","e":"AQAB","n":%q}]%s}`, base64.RawURLEncoding.EncodeToString(modulus), more)
}

func TestReportBoundaries(t *testing.T) {
	t.Parallel()
	good := runtimeData(256, 0x80, "")
	padded := func(size int) []byte { return append(tdxReport(2, 1, good), make([]byte, size)...)[:size] }
	for name, c := range map[string]struct {
		raw  []byte
		want error
	}{
		"version 0":             {tdxReport(0, 1, good), azure.ErrVersion},
		"version 1":             {tdxReport(1, 1, good), nil},
		"the hash after SHA512": {tdxReport(2, 4, good), azure.ErrVersion},
		"headers alone":         {tdxReport(2, 1, ""), azure.ErrRuntimeData},
		"the largest report":    {padded(azure.MaxReport), nil},
		"a larger report":       {padded(azure.MaxReport + 1), azure.ErrTrailing},
		"a key of 2040 bits":    {tdxReport(2, 1, runtimeData(255, 0x80, "")), azure.ErrRuntimeData},
		"a key of 2047 bits":    {tdxReport(2, 1, runtimeData(256, 0x7F, "")), azure.ErrRuntimeData},
		"a key of 4096 bits":    {tdxReport(2, 1, runtimeData(512, 0x80, "")), nil},
		"a key of 4104 bits":    {tdxReport(2, 1, runtimeData(513, 0x80, "")), azure.ErrRuntimeData},
		"half a byte more":      {tdxReport(2, 1, runtimeData(256, 0x80, fmt.Sprintf(`,"user-data":"%x0"`, [64]byte{}))), azure.ErrRuntimeData},
	} {
		r, err := azure.ParseReport(c.raw)
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
		if err == nil && (r.VM != nil || r.UserData != nil) {
			t.Errorf("%s: report = %+v, want no VM configuration or user data", name, r)
		}
	}
	for number, hash := range map[uint32]crypto.Hash{1: crypto.SHA256, 2: crypto.SHA384, 3: crypto.SHA512} {
		r, err := azure.ParseReport(tdxReport(2, number, good))
		if err != nil {
			t.Fatal(err)
		}
		var reportData [64]byte
		h := hash.New()
		h.Write([]byte(good))
		h.Sum(reportData[:0])
		if err := r.Vouched(reportData); err != nil {
			t.Errorf("%s: %v", hash, err)
		}
	}
}

func TestStatelessTPM(t *testing.T) {
	t.Parallel()
	for configuration, want := range map[string]bool{
		`{"tpm-persisted":false}`:                                    true,
		`{"tpm-persisted" : false }`:                                 true,
		`{"tpm-persisted":false,"hardware-sealing-policy":"none"}`:   true,
		`{"tpm-persisted":false,"hardware-sealing-policy":"hash"}`:   false,
		`{"tpm-persisted":false,"hardware-sealing-policy":"signer"}`: false,
		`{"tpm-persisted":false,"hardware-sealing-policy":null}`:     false,
		`{"tpm-persisted":true,"hardware-sealing-policy":"none"}`:    false,
		`{"tpm-persisted":"false"}`:                                  false,
		`{"tpm-enabled":true}`:                                       false,
		`null`:                                                       false,
	} {
		r, err := azure.ParseReport(tdxReport(2, 1, runtimeData(256, 0x80, `,"vm-configuration":`+configuration)))
		if err != nil || r.StatelessTPM() != want {
			t.Errorf("configuration %s: error = %v, want none and StatelessTPM() = %t", configuration, err, want)
		}
	}
}

// tpmQuote is a TPMS_ATTEST over no values. A selection is two bytes of its algorithm, the size of its bitmap, and the bitmap.
func tpmQuote(challenge int, safe byte, selections ...string) []byte {
	be := binary.BigEndian
	b := be.AppendUint16([]byte("\xff\x54\x43\x47\x80\x18\x00\x00"), uint16(challenge))
	b = append(b, make([]byte, challenge+8+4+4)...)
	b = be.AppendUint32(be.AppendUint64(append(b, safe), 0), uint32(len(selections)))
	for _, s := range selections {
		b = append(b, s...)
	}
	digest := sha256.Sum256(nil)
	return append(be.AppendUint16(b, sha256.Size), digest[:]...)
}

func TestQuoteBoundaries(t *testing.T) {
	t.Parallel()
	spareBytes := azure.MaxMessage - len(tpmQuote(0, 0))
	for name, c := range map[string]struct {
		message []byte
		want    error
	}{
		"the largest message":    {tpmQuote(spareBytes, 0), nil},
		"a larger message":       {tpmQuote(spareBytes+1, 0), azure.ErrQuoteTrailing},
		"a part of the magic":    {[]byte{0xff}, azure.ErrQuoteShort},
		"the magic alone":        {tpmQuote(0, 0)[:4], azure.ErrQuoteShort},
		"PCR23 in a long bitmap": {tpmQuote(0, 0, "\x00\x0b\x04\x00\x00\x80\x00"), nil},
		"PCR24":                  {tpmQuote(0, 0, "\x00\x0b\x04\x00\x00\x00\x01"), azure.ErrSelection},
	} {
		if _, err := azure.ParseQuote(c.message); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	for flag, want := range []bool{false, true, false} {
		if q, err := azure.ParseQuote(tpmQuote(0, byte(flag))); err != nil || q.Safe != want {
			t.Errorf("safe is %d: %+v, %v", flag, q, err)
		}
	}
}

// The attestation key signs each of these messages. Only their banks are wrong.
func TestQuotedBanks(t *testing.T) {
	t.Parallel()
	v := newVM(t)
	r := &azure.Report{AK: &v.ak.PublicKey}
	const sha1, sha2, unknown = "\x00\x04\x00", "\x00\x0b\x00", "\x00\x12\x00"
	for name, c := range map[string]struct {
		selections []string
		want       error
	}{
		"two banks":       {[]string{sha1, sha2}, nil},
		"a bank twice":    {[]string{sha2, sha2}, azure.ErrSelection},
		"an unknown bank": {[]string{unknown}, azure.ErrSelection},
	} {
		message := tpmQuote(0, 0, c.selections...)
		digest := sha256.Sum256(message)
		signature, err := rsa.SignPKCS1v15(nil, v.ak, crypto.SHA256, digest[:])
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := r.VerifyQuote(message, signature, nil); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	// A signature of the largest size, as by a key of 4096 bits, is not refused for its size.
	for more := range 2 {
		_, _, err := r.VerifyQuote(tpmQuote(0, 0), make([]byte, azure.MaxSignature+more), nil)
		if !errors.Is(err, azure.ErrQuoteSignature) || strings.Contains(err.Error(), "bytes") != (more == 1) {
			t.Errorf("%d bytes above the limit: %v", more, err)
		}
	}
}
