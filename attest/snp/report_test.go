package snp_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/claviger/claviger/attest/snp"
)

// sampleReport returns a report with a value in every field that its version defines.
func sampleReport(version uint32) *snp.Report {
	r := &snp.Report{
		Version: version, GuestSVN: 3, Policy: 1<<17 | snp.PolicySMT | 0x0137, VMPL: 1, PlatformInfo: snp.PlatformSMT | snp.PlatformECC,
		AuthorKeyEnabled: true, SigningKey: snp.VLEK, CurrentFirmware: snp.Firmware{Major: 1, Minor: 55, Build: 40},
	}
	for i, field := range [][]byte{
		r.FamilyID[:], r.ImageID[:], r.CurrentTCB[:], r.ReportData[:], r.Measurement[:], r.HostData[:], r.IDKeyDigest[:], r.AuthorKeyDigest[:],
		r.ReportID[:], r.MigrationAgentID[:], r.ReportedTCB[:], r.ChipID[:], r.CommittedTCB[:], r.LaunchTCB[:], r.R[:], r.S[:],
	} {
		for j := range field {
			field[j] = byte(16*i + j%16 + 1)
		}
	}
	if version >= 3 {
		r.CPU = &snp.CPU{Family: 0x19, Model: 1, Stepping: 1}
	}
	if version >= 5 {
		r.Mitigations = &snp.Mitigations{Launch: 1, Current: 3}
	}
	return r
}

func TestReportRoundTrip(t *testing.T) {
	t.Parallel()
	for version := uint32(2); version <= 6; version++ {
		raw := sampleReport(version).Append(nil)
		r, err := snp.ParseReport(raw)
		if err != nil {
			t.Fatalf("version %d: %v", version, err)
		}
		if !bytes.Equal(r.Append(nil), raw) {
			t.Errorf("version %d: the report does not round-trip: %+v", version, r)
		}
		if r.VMPL != 1 {
			t.Errorf("version %d: VMPL = %d, want 1", version, r.VMPL)
		}
		if r.SigningKey != snp.VLEK {
			t.Errorf("version %d: signing key = %s, want VLEK", version, r.SigningKey)
		}
		if (r.CPU != nil) != (version >= 3) {
			t.Errorf("version %d: CPU = %+v, want one only from version 3 on", version, r.CPU)
		}
		if (r.Mitigations != nil) != (version >= 5) {
			t.Errorf("version %d: mitigations = %+v, want them only from version 5 on", version, r.Mitigations)
		}
	}
}

// Malformed reports and reserved bits are refused. Otherwise a signed field that we do not know would be silently ignored.
func TestReportRefusals(t *testing.T) {
	t.Parallel()
	good := sampleReport(2).Append(nil)
	put := func(at int, value uint32) []byte {
		raw := bytes.Clone(good)
		binary.LittleEndian.PutUint32(raw[at:], value)
		return raw
	}
	for name, c := range map[string]struct {
		raw  []byte
		want error
	}{
		"truncated":                           {good[:len(good)-1], snp.ErrShort},
		"trailing":                            {append(good[:len(good):len(good)], 0), snp.ErrTrailing},
		"version 1":                           {put(0, 1), snp.ErrVersion},
		"version 7":                           {put(0, 7), snp.ErrVersion},
		"another algorithm":                   {put(0x34, 2), snp.ErrAlgorithm},
		"a policy without its fixed bit":      {put(0x08, 0), snp.ErrReserved},
		"an unknown bit of the policy":        {put(0x08, 1<<17|1<<26), snp.ErrReserved},
		"an unknown flag":                     {put(0x48, 1<<5), snp.ErrReserved},
		"a processor in version 2":            {put(0x188, 0x19), snp.ErrReserved},
		"mitigations in version 2":            {put(0x1F8, 1), snp.ErrReserved},
		"bytes behind the signature's halves": {put(0x2A0+48, 1), snp.ErrReserved},
	} {
		if r, err := snp.ParseReport(c.raw); !errors.Is(err, c.want) || r != nil {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func FuzzParseReport(f *testing.F) {
	for version := uint32(2); version <= 6; version++ {
		f.Add(sampleReport(version).Append(nil))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if r, err := snp.ParseReport(raw); err == nil && !bytes.Equal(r.Append(nil), raw) {
			t.Fatal("accepted a report that does not round-trip")
		}
	})
}

// encodeTable encodes the certificate table that a host gives to its guests, from pairs of GUID and certificate.
func encodeTable(entries ...string) []byte {
	at := 24 * (len(entries)/2 + 1)
	var head, body []byte
	for i := 0; i < len(entries); i += 2 {
		head = append(head, entries[i]...)
		head = binary.LittleEndian.AppendUint32(head, uint32(at+len(body)))
		head = binary.LittleEndian.AppendUint32(head, uint32(len(entries[i+1])))
		body = append(body, entries[i+1]...)
	}
	return append(append(head, make([]byte, 24)...), body...)
}

const (
	vcekID = "\x63\xda\x75\x8d\xe6\x64\x45\x64\xad\xc5\xf4\xb9\x3b\xe8\xac\xcd"
	vlekID = "\xa8\x07\x4b\xc2\xa2\x5a\x48\x3e\xaa\xe6\x39\xc0\x45\xa0\xb8\xa1"
	askID  = "\x4a\xb7\xb3\x79\xbb\xac\x4f\xe4\xa0\x2f\x05\xae\xf3\x27\xc7\x82"
)

func TestParseTable(t *testing.T) {
	t.Parallel()
	both := encodeTable(vlekID, "provider", askID, "issuer", vcekID, "chip")
	for key, want := range map[snp.SigningKey]string{snp.VCEK: "chip", snp.VLEK: "provider"} {
		if leaf, issuer := snp.ParseTable(both, key); string(leaf) != want || string(issuer) != "issuer" {
			t.Errorf("%s: ParseTable = %q, %q; want %q and the issuer", key, leaf, issuer, want)
		}
	}
	far := encodeTable(vcekID, "chip")
	binary.LittleEndian.PutUint32(far[16:], 1<<31)
	binary.LittleEndian.PutUint32(far[20:], 1<<31)
	if leaf, issuer := snp.ParseTable(far, snp.VCEK); leaf != nil || issuer != nil {
		t.Errorf("an entry outside the table is %q, %q", leaf, issuer)
	}
}

func FuzzParseTable(f *testing.F) {
	f.Add(encodeTable(vcekID, "chip", askID, "issuer"), byte(0))
	f.Add(encodeTable(vlekID, "provider"), byte(1))
	f.Fuzz(func(t *testing.T, raw []byte, key byte) {
		leaf, issuer := snp.ParseTable(raw, snp.SigningKey(key))
		if !bytes.Contains(raw, leaf) || !bytes.Contains(raw, issuer) {
			t.Fatal("a certificate that is not in the table")
		}
	})
}

func TestTCB(t *testing.T) {
	t.Parallel()
	c := snp.Components{FMC: 1, BootLoader: 2, TEE: 3, SNP: 4, Microcode: 5}
	if got := c.TCB(snp.Turin).Components(snp.Turin); got != c {
		t.Errorf("Turin: round trip = %+v, want %+v", got, c)
	}
	c.FMC = 0
	for _, p := range []snp.Product{snp.Milan, snp.Genoa} {
		if got := c.TCB(p).Components(p); got != c {
			t.Errorf("%s: round trip = %+v, want %+v", p, got, c)
		}
	}
	least := c
	if below := c.Below(least); below != "" {
		t.Errorf("equal firmware is older: %s", below)
	}
	least.SNP++ // a higher version elsewhere does not make up for it
	c.Microcode = 0xFF
	if c.Below(least) != "snp 4, minimum is 5" {
		t.Errorf("Below = %q, want it to name SNP version 4 and the minimum 5", c.Below(least))
	}
	for _, cpu := range []struct {
		snp.CPU
		want snp.Product
	}{{snp.CPU{Family: 0x19, Model: 0x0F}, snp.Milan}, {snp.CPU{Family: 0x19, Model: 0x10}, snp.Genoa}, {snp.CPU{Family: 0x19, Model: 0xAF}, snp.Genoa},
		{snp.CPU{Family: 0x1A, Model: 0x1F}, snp.Turin}, {snp.CPU{Family: 0x19, Model: 0x20}, ""}, {snp.CPU{Family: 0x1A, Model: 0x20}, ""}, {snp.CPU{Family: 0x17}, ""}} {
		if p, err := cpu.Product(); p != cpu.want || (err == nil) != (cpu.want != "") {
			t.Errorf("product of %+v = %q, %v; want %q, or an error if that is empty", cpu.CPU, p, err, cpu.want)
		}
	}
}

// A known stepping has its own minimum microcode. Any other gets the lowest minimum of its product.
func TestMinimums(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		p         snp.Product
		cpu       *snp.CPU
		microcode uint8
	}{
		{snp.Milan, &snp.CPU{Family: 0x19, Model: 1, Stepping: 1}, 0xDE},
		{snp.Milan, &snp.CPU{Family: 0x19, Model: 1, Stepping: 2}, 0x47},
		{snp.Milan, &snp.CPU{Family: 0x19, Model: 1, Stepping: 0}, 0x47},
		{snp.Milan, nil, 0x47},
		{snp.Genoa, &snp.CPU{Family: 0x19, Model: 0xA0, Stepping: 2}, 0x1B},
		{snp.Genoa, &snp.CPU{Family: 0x19, Model: 0x11, Stepping: 1}, 0x56},
	} {
		if got := snp.MinimumOf(c.p, c.cpu); got.Microcode != c.microcode || got.SNP == 0 {
			t.Errorf("MinimumOf(%s, %+v) = %+v, want microcode %#x and an SNP version", c.p, c.cpu, got, c.microcode)
		}
	}
}

// Revision 1.59 of the firmware's interface has version 6. Its three new fields are zeros on processors before Venice.
func TestReportOfVersion6(t *testing.T) {
	t.Parallel()
	raw := sampleReport(6).Append(nil)
	got, err := snp.ParseReport(raw)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got.Append(nil), raw) {
		t.Error("the report is written otherwise than it was read")
	}
	for _, at := range []int{0x220, 0x240, 0x260} {
		other := bytes.Clone(raw)
		other[at] = 1
		if _, err := snp.ParseReport(other); !errors.Is(err, snp.ErrReserved) {
			t.Errorf("a value at %#x: %v", at, err)
		}
	}
}
