package dcap_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/claviger/claviger/attest/internal/dcap"
)

const tee = 0x81

// sampleHeader returns a header with a distinct value in every field.
func sampleHeader() dcap.Header {
	h := dcap.Header{Version: 4, AttestationKeyType: 2, TEEType: tee, QESVN: 0x0102, PCESVN: 0x0304, QEVendorID: [16]byte{5, 15: 6}, UserData: [20]byte{7, 19: 8}}
	return h
}

func TestHeader(t *testing.T) {
	t.Parallel()
	h := sampleHeader()
	raw := append(h.Append(nil), "rest"...)
	got, rest, err := dcap.Open(raw, tee, 4, 5)
	if err != nil || got != h || string(rest) != "rest" || len(raw) != dcap.HeaderSize+4 {
		t.Errorf("Open = %+v, %q, %v; want %+v and the four bytes after it", got, rest, err, h)
	}
	change := func(edit func(*dcap.Header)) []byte {
		h := sampleHeader()
		edit(&h)
		return h.Append(nil)
	}
	for name, tc := range map[string]struct {
		raw  []byte
		want error
	}{
		"the largest":       {append(h.Append(nil), make([]byte, dcap.MaxQuoteSize-dcap.HeaderSize)...), nil},
		"one byte more":     {append(h.Append(nil), make([]byte, dcap.MaxQuoteSize-dcap.HeaderSize+1)...), dcap.ErrTooLarge},
		"a header alone":    {h.Append(nil), nil},
		"one byte less":     {h.Append(nil)[:dcap.HeaderSize-1], dcap.ErrShort},
		"another version":   {change(func(h *dcap.Header) { h.Version = 3 }), dcap.ErrVersion},
		"another key type":  {change(func(h *dcap.Header) { h.AttestationKeyType = 3 }), dcap.ErrKeyType},
		"another TEE":       {change(func(h *dcap.Header) { h.TEEType = 0 }), dcap.ErrTEEType},
		"the other version": {change(func(h *dcap.Header) { h.Version = 5 }), nil},
	} {
		h, rest, err := dcap.Open(tc.raw, tee, 4, 5)
		if !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
		if err != nil && (h != dcap.Header{} || rest != nil) {
			t.Errorf("%s: Open returned %+v and %d bytes with an error, want zero values", name, h, len(rest))
		}
	}
}

func TestDescriptor(t *testing.T) {
	t.Parallel()
	raw := dcap.AppendDescriptor(nil, 3, 0x01020304)
	if kind, size, rest, err := dcap.Descriptor(append(raw, 9)); kind != 3 || size != 0x01020304 || !bytes.Equal(rest, []byte{9}) || err != nil {
		t.Errorf("Descriptor = type %d, size %#x, rest %x, %v; want 3, 0x1020304, 09", kind, size, rest, err)
	}
	if _, _, rest, err := dcap.Descriptor(raw); len(rest) != 0 || err != nil {
		t.Errorf("nothing after it: %v", err)
	}
	if _, _, _, err := dcap.Descriptor(raw[:5]); !errors.Is(err, dcap.ErrShort) {
		t.Errorf("five bytes: %v", err)
	}
}

func sampleAuth(authData, certData string) *dcap.Auth {
	return &dcap.Auth{
		Signature: [64]byte{1, 63: 2}, AttestationKey: [64]byte{3, 63: 4}, QEReport: [384]byte{5, 383: 6}, QEReportSignature: [64]byte{7, 63: 8},
		QEAuthData: []byte(authData), CertType: 5, CertData: []byte(certData),
	}
}

func TestAuth(t *testing.T) {
	t.Parallel()
	for _, version := range []uint16{3, 4, 5} {
		for _, want := range []*dcap.Auth{sampleAuth("data", "chain"), sampleAuth("", "chain"), sampleAuth("data", ""), sampleAuth("", "")} {
			raw := want.Append(nil, version)
			got := new(dcap.Auth)
			if err := got.Parse(version, raw); err != nil {
				t.Fatalf("version %d: %v", version, err)
			}
			if got.Signature != want.Signature {
				t.Errorf("version %d: signature = %x, want %x", version, got.Signature, want.Signature)
			}
			if got.AttestationKey != want.AttestationKey {
				t.Errorf("version %d: attestation key = %x, want %x", version, got.AttestationKey, want.AttestationKey)
			}
			if got.QEReport != want.QEReport {
				t.Errorf("version %d: QE report = %x, want %x", version, got.QEReport, want.QEReport)
			}
			if got.CertType != 5 {
				t.Errorf("version %d: certification data type = %d, want 5", version, got.CertType)
			}
			if got.QEReportSignature != want.QEReportSignature {
				t.Errorf("version %d: QE signature = %x, want %x", version, got.QEReportSignature, want.QEReportSignature)
			}
			if !bytes.Equal(got.QEAuthData, want.QEAuthData) {
				t.Errorf("version %d: authentication data = %q, want %q", version, got.QEAuthData, want.QEAuthData)
			}
			if !bytes.Equal(got.CertData, want.CertData) {
				t.Errorf("version %d: certification data = %q, want %q", version, got.CertData, want.CertData)
			}
			for n := range raw {
				if new(dcap.Auth).Parse(version, raw[:n]) == nil {
					t.Fatalf("version %d: accepted %d of %d bytes", version, n, len(raw))
				}
			}
			clear(raw)
			if !bytes.Equal(got.QEAuthData, want.QEAuthData) || !bytes.Equal(got.CertData, want.CertData) {
				t.Error("the result shares memory with the input")
			}
		}
	}
}

// A length field that is too large or too small is refused.
func TestLengths(t *testing.T) {
	t.Parallel()
	const inner = 4 + 128 // after the length: signature and key
	for name, tc := range map[string]struct {
		version uint16
		at      int // offset of the field, which has size bytes
		size    int
		delta   int
		want    error
	}{
		"whole, one more":        {3, 0, 4, 1, dcap.ErrShort},
		"whole, one less":        {3, 0, 4, -1, dcap.ErrTrailing},
		"wrapper, one more":      {4, inner + 2, 4, 1, dcap.ErrLength},
		"wrapper, one less":      {4, inner + 2, 4, -1, dcap.ErrLength},
		"wrapper's type":         {4, inner, 2, -1, dcap.ErrCertType},
		"auth data beyond all":   {3, inner + 448, 2, 1000, dcap.ErrLength},
		"certificates, one more": {3, inner + 448 + 2 + 4 + 2, 4, 1, dcap.ErrLength},
		"certificates, one less": {3, inner + 448 + 2 + 4 + 2, 4, -1, dcap.ErrLength},
	} {
		raw := sampleAuth("data", "chain").Append(nil, tc.version)
		if field := raw[tc.at:]; tc.size == 2 {
			binary.LittleEndian.PutUint16(field, uint16(int(binary.LittleEndian.Uint16(field))+tc.delta))
		} else {
			binary.LittleEndian.PutUint32(field, uint32(int(binary.LittleEndian.Uint32(field))+tc.delta))
		}
		if err := new(dcap.Auth).Parse(tc.version, raw); !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
	}
	for size, want := range map[int]error{3: dcap.ErrShort, 4: dcap.ErrLength} {
		if err := new(dcap.Auth).Parse(3, make([]byte, size)); !errors.Is(err, want) {
			t.Errorf("%d zeros: %v, want %v", size, err, want)
		}
	}
	// The authentication data overlaps the header of the certification data.
	raw := sampleAuth("data", "").Append(nil, 3)
	binary.LittleEndian.PutUint16(raw[inner+448:], 5)
	if err := new(dcap.Auth).Parse(3, raw); !errors.Is(err, dcap.ErrLength) {
		t.Errorf("authentication data one byte longer: %v", err)
	}
}
