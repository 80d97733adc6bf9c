package typescript

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha512"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// snpForger stands in for AMD's PKI under a test root, which its verifier trusts. It puts valid signatures on faulty SEV-SNP evidence. Its
// keys are the root (ARK), the issuer (ASK), and the chip's key in the leaf certificate (VCEK).
type snpForger struct {
	verifier *attest.Verifier
	root     *ecdsa.PrivateKey
	issuer   *ecdsa.PrivateKey
	chip     *ecdsa.PrivateKey
}

// snpForgery has optional hooks that change evidence. All but afterSigning run before their part is signed. The zero value gives valid
// evidence of a Genoa machine.
type snpForgery struct {
	report       func(r *snp.Report)
	cert         func(role string, c *x509.Certificate) // the role is "root", "issuer" or "leaf"
	public       func(role string) any                  // returns another public key for the role's certificate, or nil
	extension    map[string]any                         // replaces AMD's extensions in the leaf, by the end of their OID; nil removes one
	crl          func(root *x509.Certificate, l *x509.RevocationList)
	afterSigning func(report []byte, parts [][]byte, c *attest.Collateral) []byte
}

func newSNPForger(t *testing.T) *snpForger {
	t.Helper()
	f := new(snpForger)
	for key, curve := range map[**ecdsa.PrivateKey]elliptic.Curve{&f.root: elliptic.P256(), &f.issuer: elliptic.P256(), &f.chip: elliptic.P384()} {
		var err error
		if *key, err = ecdsa.GenerateKey(curve, rand.Reader); err != nil {
			t.Fatal(err)
		}
	}
	var err error
	if f.verifier, err = attest.NewVerifier(attest.Config{Root: attest.SimulatedRoot(&f.root.PublicKey)}); err != nil {
		t.Fatal(err)
	}
	return f
}

// makeEvidence returns a signed report with its certificates, and the CRL, with the change applied.
func (f *snpForger) makeEvidence(t *testing.T, change snpForgery) ([]byte, *attest.Collateral) {
	t.Helper()
	must := func(raw []byte, err error) []byte {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	template := func(role, name string) *x509.Certificate {
		c := &x509.Certificate{
			SerialNumber: big.NewInt(5), Subject: pkix.Name{CommonName: name}, NotBefore: forgedAt.AddDate(-1, 0, 0), NotAfter: forgedAt.AddDate(1, 0, 0),
			BasicConstraintsValid: true, IsCA: role != "leaf", KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		}
		if role == "root" {
			c.SubjectKeyId = must(f.root.PublicKey.Bytes())
		}
		if change.cert != nil {
			change.cert(role, c)
		}
		return c
	}
	public := func(role string, key any) any {
		if change.public != nil {
			if other := change.public(role); other != nil {
				return other
			}
		}
		return key
	}
	root, issuer, leaf := template("root", "ARK-Genoa"), template("issuer", "SEV-Genoa"), template("leaf", "SEV-VCEK")
	least := snp.Components{BootLoader: 10, TEE: 1, SNP: 0x20, Microcode: 0x60}
	chip := [64]byte{1, 2, 3}
	// AMD's extensions are the structure version (1), the product (2), the firmware versions (3.x) and the chip ID (4).
	fields := map[string]any{"1": 0, "2": "Genoa-B1", "3.1": 10, "3.2": 1, "3.3": 0x20, "3.8": 0x60, "4": chip[:]}
	maps.Copy(fields, change.extension)
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		value := fields[name]
		raw, bare := value.([]byte)
		if value == nil {
			continue
		}
		if !bare {
			raw = must(asn1.Marshal(value))
		}
		id := asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}
		for part := range strings.SplitSeq(name, ".") {
			id = append(id, int(part[0]-'0'))
		}
		leaf.ExtraExtensions = append(leaf.ExtraExtensions, pkix.Extension{Id: id, Value: raw})
	}
	issuerDER := must(x509.CreateCertificate(rand.Reader, issuer, root, public("issuer", &f.issuer.PublicKey), f.root))
	leafDER := must(x509.CreateCertificate(rand.Reader, leaf, issuer, public("leaf", &f.chip.PublicKey), f.issuer))
	list := &x509.RevocationList{Number: big.NewInt(3), ThisUpdate: forgedAt.AddDate(0, -1, 0), NextUpdate: forgedAt.AddDate(0, 1, 0)}
	if change.crl != nil {
		change.crl(root, list)
	}
	c := &attest.Collateral{AMDCRL: must(x509.CreateRevocationList(rand.Reader, list, root, f.root))}

	r := &snp.Report{
		Version: 3, Policy: 1<<17 | snp.PolicySMT | 0x0137, CPU: &snp.CPU{Family: 0x19, Model: 0x11, Stepping: 1}, ChipID: chip, GuestSVN: 4, PlatformInfo: 0x25,
		Measurement: [48]byte{1}, ReportData: [64]byte{2}, HostData: [32]byte{3}, CurrentFirmware: snp.Firmware{Major: 1, Minor: 55, Build: 40},
	}
	r.ReportedTCB = least.TCB(snp.Genoa)
	r.CurrentTCB, r.CommittedTCB, r.LaunchTCB = r.ReportedTCB, r.ReportedTCB, r.ReportedTCB
	if change.report != nil {
		change.report(r)
	}
	digest := sha512.Sum384(r.AppendSigned(nil))
	x, y, err := ecdsa.Sign(rand.Reader, f.chip, digest[:])
	if err != nil {
		t.Fatal(err)
	}
	x.FillBytes(r.R[:])
	y.FillBytes(r.S[:])
	report := r.Append(nil)
	if change.afterSigning != nil {
		return change.afterSigning(report, [][]byte{leafDER, issuerDER}, c), c
	}
	evidence, _ := attest.SNPEvidence(report, leafDER, issuerDER) // malformed evidence is a case too, which both verifiers must refuse
	return evidence, c
}

// snpFaults returns a case for each reason to refuse SEV-SNP evidence. Names that begin with "good: " mark unusual evidence that must be
// accepted.
func snpFaults(t *testing.T) map[string]snpForgery {
	t.Helper()
	otherKey, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	report := func(change func(*snp.Report)) snpForgery { return snpForgery{report: change} }
	cert := func(of string, change func(*x509.Certificate)) snpForgery {
		return snpForgery{cert: func(role string, c *x509.Certificate) {
			if role == of {
				change(c)
			}
		}}
	}
	named := func(of, name string) snpForgery {
		return cert(of, func(c *x509.Certificate) { c.Subject.CommonName = name })
	}
	extension := func(name string, value any) snpForgery {
		return snpForgery{extension: map[string]any{name: value}}
	}
	list := func(change func(*x509.RevocationList)) snpForgery {
		return snpForgery{crl: func(_ *x509.Certificate, l *x509.RevocationList) { change(l) }}
	}
	afterSigning := func(change func(raw []byte) []byte) snpForgery {
		return snpForgery{afterSigning: func(report []byte, parts [][]byte, _ *attest.Collateral) []byte {
			raw, _ := attest.SNPEvidence(report, parts[0], parts[1])
			return change(raw)
		}}
	}
	vlek := map[string]any{"4": nil, "5": "Cloud"}
	return map[string]snpForgery{
		"good: unchanged":       {},
		"good: a masked chip":   report(func(r *snp.Report) { r.ChipID, r.MaskChipKey = snp.ChipID{}, true }),
		"good: version 2":       report(func(r *snp.Report) { r.Version, r.CPU = 2, nil }),
		"good: version 5":       report(func(r *snp.Report) { r.Version, r.Mitigations = 5, &snp.Mitigations{Launch: 1, Current: 1 << 63} }),
		"good: version 6":       report(func(r *snp.Report) { r.Version, r.Mitigations = 6, &snp.Mitigations{Launch: 1, Current: 1 << 63} }),
		"good: all policy bits": report(func(r *snp.Report) { r.Policy, r.PlatformInfo, r.VMPL = 1<<26-1, 1<<64-1, 3 }),
		"good: signed launch": report(func(r *snp.Report) {
			r.IDKeyDigest, r.AuthorKeyDigest, r.AuthorKeyEnabled = [48]byte{7}, [48]byte{8}, true
		}),
		"good: old launch":             report(func(r *snp.Report) { r.LaunchTCB[6] = 1 }),
		"good: old committed firmware": report(func(r *snp.Report) { r.CommittedTCB[7] = 1 }),
		"good: an unknown stepping":    report(func(r *snp.Report) { r.CPU.Stepping = 9 }),
		"good: Siena":                  report(func(r *snp.Report) { r.CPU.Model, r.CPU.Stepping = 0xA0, 2 }),
		"good: a cloud's key": {
			extension: vlek, report: func(r *snp.Report) { r.SigningKey, r.ChipID = snp.VLEK, snp.ChipID{} },
			cert: func(role string, c *x509.Certificate) {
				if role == "issuer" {
					c.Subject.CommonName = "SEV-VLEK-Genoa"
				}
			},
		},
		"good: a debug guest, which is for policy": report(func(r *snp.Report) { r.Policy |= snp.PolicyDebug }),
		"a cloud's key below the chips' issuer":    {extension: vlek, report: func(r *snp.Report) { r.SigningKey = snp.VLEK }},
		"a chip's key called a cloud's":            report(func(r *snp.Report) { r.SigningKey = snp.VLEK }),
		"no key":                                   report(func(r *snp.Report) { r.SigningKey = 7 }),
		"version 7":                                report(func(r *snp.Report) { r.Version = 7 }),
		"version 1":                                report(func(r *snp.Report) { r.Version = 1 }),
		"an unknown policy":                        report(func(r *snp.Report) { r.Policy |= 1 << 26 }),
		"a cleared bit of the policy":              report(func(r *snp.Report) { r.Policy &^= 1 << 17 }),
		"other firmware":                           report(func(r *snp.Report) { r.ReportedTCB[0]++ }),
		"another chip":                             report(func(r *snp.Report) { r.ChipID[9]++ }),
		"another processor":                        report(func(r *snp.Report) { r.CPU.Model = 1 }),
		"an unknown processor":                     report(func(r *snp.Report) { r.CPU.Family = 0x17 }),
		"another key in the leaf":                  {public: func(role string) any { return map[string]any{"leaf": &otherKey.PublicKey}[role] }},
		"another key in the issuer":                {public: func(role string) any { return map[string]any{"issuer": &otherKey.PublicKey}[role] }},
		"an issuer that is not a CA":               cert("issuer", func(c *x509.Certificate) { c.IsCA = false }),
		"another issuer name":                      named("issuer", "SEV-Milan"),
		"another root's name":                      named("root", "ARK-Rome"),
		"another product's root":                   named("root", "ARK-Milan"),
		"an expired issuer":                        cert("issuer", func(c *x509.Certificate) { c.NotAfter = forgedAt.Add(-time.Second) }),
		"an early issuer":                          cert("issuer", func(c *x509.Certificate) { c.NotBefore = forgedAt.Add(time.Second) }),
		"an expired key":                           cert("leaf", func(c *x509.Certificate) { c.NotAfter = forgedAt.Add(-time.Second) }),
		"an early key":                             cert("leaf", func(c *x509.Certificate) { c.NotBefore = forgedAt.Add(time.Second) }),
		"another structure":                        extension("1", 1),
		"another product":                          extension("2", "Milan-B0"),
		"no product":                               extension("2", nil),
		"an unknown product":                       extension("2", "Rome"),
		"no version":                               extension("3.3", nil),
		"a large version":                          extension("3.3", 256),
		"a small chip":                             extension("4", []byte{1, 2, 3}),
		"chip and cloud":                           extension("5", "Cloud"),
		"neither chip nor cloud ID":                extension("4", nil),
		"revoked": list(func(l *x509.RevocationList) {
			l.RevokedCertificateEntries = []x509.RevocationListEntry{{SerialNumber: big.NewInt(5), RevocationTime: forgedAt}}
		}),
		"an expired CRL":              list(func(l *x509.RevocationList) { l.NextUpdate = forgedAt.Add(-time.Second) }),
		"a CRL that is not yet valid": list(func(l *x509.RevocationList) { l.ThisUpdate = forgedAt.Add(time.Second) }),
		"good: another is revoked": list(func(l *x509.RevocationList) {
			l.RevokedCertificateEntries = []x509.RevocationListEntry{{SerialNumber: big.NewInt(6), RevocationTime: forgedAt}}
		}),
		"the CRL of another product": {crl: func(root *x509.Certificate, _ *x509.RevocationList) { root.Subject.CommonName = "ARK-Milan" }},
		"truncated":                  afterSigning(func(raw []byte) []byte { return raw[:len(raw)-1] }),
		"a trailing byte":            afterSigning(func(raw []byte) []byte { return append(raw, 0) }),
		"a fourth part":              afterSigning(func(raw []byte) []byte { return append(raw, 0, 0, 0, 0) }),
		"another kind":               afterSigning(func(raw []byte) []byte { raw[21] = 9; return raw }),
		"a reserved byte":            afterSigning(func(raw []byte) []byte { raw[22+4+0x4D] = 1; return raw }),
		"a changed measurement":      afterSigning(func(raw []byte) []byte { raw[22+4+0x90]++; return raw }),
		"a changed signature":        afterSigning(func(raw []byte) []byte { raw[22+4+0x2A0]++; return raw }),
		"a long signature":           afterSigning(func(raw []byte) []byte { raw[22+4+0x2A0+48] = 1; return raw }),
		"the envelope alone":         afterSigning(func(raw []byte) []byte { return raw[:21] }),
		"too large":                  afterSigning(func(raw []byte) []byte { return append(raw, make([]byte, attest.MaxQuote)...) }),
		"a large certificate": {afterSigning: func(report []byte, parts [][]byte, _ *attest.Collateral) []byte {
			raw, _ := attest.SNPEvidence(report, append(parts[0], make([]byte, snp.MaxCertificate)...), parts[1])
			return raw
		}},
	}
}

// snpMachine returns the changes that give valid evidence for the given processor and firmware.
func snpMachine(product snp.Product, cpu snp.CPU, firmware snp.Components) snpForgery {
	chip := [64]byte{1, 2, 3}
	structure := 0
	name := string(product)
	id := chip[:]
	if product == snp.Turin {
		id, structure = chip[:8], 1
	}
	return snpForgery{
		extension: map[string]any{
			"1":   structure,
			"2":   name + "-B0",
			"4":   id,
			"3.1": int(firmware.BootLoader),
			"3.2": int(firmware.TEE),
			"3.3": int(firmware.SNP),
			"3.8": int(firmware.Microcode),
			"3.9": int(firmware.FMC),
		},
		cert: func(role string, c *x509.Certificate) {
			c.Subject.CommonName = map[string]string{"root": "ARK-" + name, "issuer": "SEV-" + name, "leaf": "SEV-VCEK"}[role]
		},
		report: func(r *snp.Report) {
			r.CPU, r.ReportedTCB = &cpu, firmware.TCB(product)
			r.CurrentTCB, r.CommittedTCB, r.LaunchTCB = r.ReportedTCB, r.ReportedTCB, r.ReportedTCB
		},
	}
}

// snpMachines returns three cases for each processor: the minimum firmware that is up to date ("least"), and that firmware with the SNP or
// microcode version lowered by one. All are accepted, and their claims have the TCB status.
func snpMachines() map[string]snpForgery {
	all := map[string]snpForgery{}
	for product, cpus := range map[snp.Product][]snp.CPU{
		snp.Milan: {{Family: 0x19, Model: 1, Stepping: 0}, {Family: 0x19, Model: 1, Stepping: 1}, {Family: 0x19, Model: 1, Stepping: 2}},
		snp.Genoa: {{Family: 0x19, Model: 0x11, Stepping: 0}, {Family: 0x19, Model: 0x11, Stepping: 1}, {Family: 0x19, Model: 0x11, Stepping: 2}, {Family: 0x19, Model: 0xA0, Stepping: 2}},
		snp.Turin: {{Family: 0x1A, Model: 2, Stepping: 0}, {Family: 0x1A, Model: 2, Stepping: 1}, {Family: 0x1A, Model: 0x11, Stepping: 0}},
	} {
		for _, cpu := range cpus {
			least := snp.MinimumOf(product, &cpu)
			least.BootLoader, least.SNP = 4, max(least.SNP, 1)
			older, olderCode := least, least
			older.SNP--
			olderCode.Microcode--
			for what, firmware := range map[string]snp.Components{"least": least, "older": older, "older microcode": olderCode} {
				all[fmt.Sprintf("good: %s %v, %s", product, cpu, what)] = snpMachine(product, cpu, firmware)
			}
		}
	}
	return all
}

// addDeadlineCases adds each machine one second before, and exactly at, each time from which more of AMD's security bulletins are enforced.
// Machines with the minimum firmware also appear in variants, such as with one mitigation missing.
func addDeadlineCases(t *testing.T, f *snpForger, q *evidenceCases) {
	t.Helper()
	deadlines := snp.Deadlines(time.Time{})
	machines := snpMachines()
	for name, machine := range snpMachines() {
		if !strings.HasSuffix(name, "least") {
			continue
		}
		for what, change := range map[string]func(*snp.Report){
			"all fixes":            func(*snp.Report) {},
			"no alias check":       func(r *snp.Report) { r.PlatformInfo &^= snp.PlatformAliasCheck },
			"no bit 0 at launch":   func(r *snp.Report) { r.Mitigations.Launch = 2 },
			"no bit 1 now":         func(r *snp.Report) { r.Mitigations.Current = 1 },
			"launched by SNP 0x1A": func(r *snp.Report) { r.LaunchTCB[6] = 0x1A },
			"launched by SNP 0x1B": func(r *snp.Report) { r.LaunchTCB[6] = 0x1B },
		} {
			changed := machine
			changed.report = func(r *snp.Report) { machine.report(r); change(r) }
			machines[name+", "+what] = changed
		}
	}
	for name, machine := range machines {
		for _, deadline := range deadlines {
			later := machine
			later.cert = func(role string, c *x509.Certificate) {
				machine.cert(role, c)
				c.NotAfter = deadline.Add(time.Hour)
			}
			later.crl = func(_ *x509.Certificate, l *x509.RevocationList) { l.NextUpdate = deadline.Add(time.Hour) }
			later.report = func(r *snp.Report) {
				r.Version, r.Mitigations = 5, &snp.Mitigations{Launch: 3, Current: 3}
				machine.report(r)
			}
			evidence, c := f.makeEvidence(t, later)
			for _, at := range []time.Time{deadline.Add(-time.Second), deadline} {
				if _, err := q.verifyAndAdd(f.verifier, fmt.Sprintf("%s, at %s", name, at), evidence, c, at); err != nil {
					t.Errorf("verify %s at %s in Go: %v", name, at, err)
				}
			}
		}
	}
}

// TestTypeScriptClientGuests checks that the client agrees with package attest on SEV-SNP evidence: with one fault each, from every kind of
// processor, and with the wrong collateral or root.
func TestTypeScriptClientGuests(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	f, q := newSNPForger(t), new(evidenceCases)
	stages := map[attest.Stage]int{}
	cases := snpFaults(t)
	maps.Copy(cases, snpMachines())
	for name, change := range cases {
		evidence, c := f.makeEvidence(t, change)
		_, err := q.verifyAndAdd(f.verifier, name, evidence, c, forgedAt)
		if stage := q.Cases[len(q.Cases)-1].Stage; (err == nil) != strings.Contains(name, "good: ") {
			t.Errorf("%s: Go ends at stage %q with error %v, want it to accept exactly the good cases", name, stage, err)
		} else {
			stages[stage]++
		}
	}
	addDeadlineCases(t, f, q)
	intel := newForger(t)
	evidence, list := f.makeEvidence(t, snpForgery{})
	quote, c := intel.makeEvidence(t, forgery{})
	if _, err := q.verifyAndAdd(f.verifier, "Intel's collateral", evidence, c, forgedAt); err == nil {
		t.Error("Go accepts AMD evidence with Intel's collateral, want a refusal")
	}
	if _, err := q.verifyAndAdd(intel.verifier, "AMD's collateral", quote, list, forgedAt); err == nil {
		t.Error("Go accepts Intel evidence with AMD's collateral, want a refusal")
	}
	if _, err := q.verifyAndAdd(newSNPForger(t).verifier, "another root", evidence, list, forgedAt); err == nil {
		t.Error("Go accepts evidence under another root, want a refusal")
	}
	for _, stage := range []attest.Stage{"", "parse", "chain", "revocation", "signature"} {
		if stages[stage] == 0 {
			t.Errorf("want a case that ends at stage %q, got %v", stage, stages)
		}
	}
	q.compareWithClient(t)
}
