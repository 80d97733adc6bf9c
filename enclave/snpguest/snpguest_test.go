package snpguest

import (
	"context"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/tsm"
)

// fake is the kernel of a simulated guest.
type fake struct {
	pki      *simpki.PKI
	machine  *simpki.Platform
	configfs bool // if false, only /dev/sev-guest exists
	device   error
	table    bool                // the host gives certificates
	mangle   func(report []byte) // what happens to a report on its way

	inblob  []byte
	written int
}

func newFake(t *testing.T) *fake {
	t.Helper()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{3}, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	if err != nil {
		t.Fatal(err)
	}
	return &fake{pki: pki, machine: machine, configfs: true, table: true}
}

// makeReport returns a report, and the host's table of certificates.
func (f *fake) makeReport(data []byte) (report, table []byte, err error) {
	r := snp.Report{Measurement: [48]byte{1}}
	copy(r.ReportData[:], data)
	report, vcek, err := f.machine.ReportSNP(r)
	if err != nil {
		return nil, nil, err
	}
	if f.mangle != nil {
		f.mangle(report)
	}
	if !f.table {
		return report, nil, nil
	}
	chain, err := f.pki.AMDChain()
	if err != nil {
		return nil, nil, err
	}
	ask, _ := pem.Decode(chain)
	// The table has 24-byte entries (GUID, offset, length) for the VCEK and the ASK, then an empty entry, and then the certificates.
	const guids = "\x63\xda\x75\x8d\xe6\x64\x45\x64\xad\xc5\xf4\xb9\x3b\xe8\xac\xcd" + "\x4a\xb7\xb3\x79\xbb\xac\x4f\xe4\xa0\x2f\x05\xae\xf3\x27\xc7\x82"
	at := uint32(3 * 24)
	for i, c := range [][]byte{vcek, ask.Bytes} {
		table = append(table, guids[16*i:16*i+16]...)
		table = binary.LittleEndian.AppendUint32(table, at)
		table = binary.LittleEndian.AppendUint32(table, uint32(len(c)))
		at += uint32(len(c))
	}
	table = append(table, make([]byte, 24)...)
	return report, append(append(table, vcek...), ask.Bytes...), nil
}

func (f *fake) Mkdir(dir string) error {
	if !f.configfs {
		return &fs.PathError{Op: "mkdir", Path: dir, Err: syscall.ENOENT}
	}
	return nil
}

func (*fake) Remove(string) error { return nil }

func (f *fake) Write(_ string, data []byte) error {
	f.inblob = data
	f.written++
	return nil
}

func (f *fake) Read(name string, limit int) ([]byte, error) {
	var out []byte
	switch path.Base(name) {
	case "provider":
		out = []byte("sev_guest\n")
	case "generation":
		out = fmt.Appendf(nil, "%d\n", f.written)
	case "outblob", "auxblob":
		report, table, err := f.makeReport(f.inblob)
		if err != nil {
			return nil, err
		}
		out = report
		if path.Base(name) == "auxblob" {
			out = table
		}
	default:
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
	}
	return out[:min(len(out), limit)], nil
}

func (*fake) Open(name string) (io.ReadWriteCloser, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
}

func (f *fake) Ioctl(name string, request uintptr, buffer []byte, pointers ...tsm.Pointer) error {
	if f.device != nil {
		return &fs.PathError{Op: "open", Path: name, Err: f.device}
	}
	if name != device || request != getExtReport || len(buffer) != requestSize || len(pointers) != 3 {
		return syscall.ENOTTY
	}
	ext, out, table := pointers[0].To, pointers[1].To, pointers[2].To
	report, certificates, err := f.makeReport(ext[:64])
	if err != nil {
		return err
	}
	copy(out[reportAt:], report)
	copy(table[:binary.LittleEndian.Uint32(ext[104:])], certificates)
	return nil
}

// verifyEvidence takes the guest's evidence through the production verifier.
func (f *fake) verifyEvidence(t *testing.T, raw []byte) attest.Claims {
	t.Helper()
	v, err := attest.NewVerifier(attest.Config{Root: f.pki.Root()})
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		t.Fatal(err)
	}
	c, err := f.pki.Collateral(attest.SNP, [6]byte{}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	verified, err := v.Verify(q, c, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return verified.Claims()
}

func TestEvidence(t *testing.T) {
	t.Parallel()
	data := [64]byte{1, 63: 2}
	for name, change := range map[string]func(*fake){
		"configfs-tsm":       func(*fake) {},
		"an older kernel":    func(f *fake) { f.configfs = false },
		"certificates apart": func(f *fake) { f.table = false },
	} {
		f := newFake(t)
		change(f)
		asked := 0
		tee, err := Open(Config{Kernel: f, Endorse: func(_ context.Context, r *snp.Report) (leaf, issuer []byte, err error) {
			asked++
			f.table = true
			_, table, err := f.makeReport(r.ReportData[:])
			leaf, issuer = snp.ParseTable(table, snp.VCEK)
			return leaf, issuer, err
		}})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		raw, err := tee.Quote(t.Context(), data)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if c := f.verifyEvidence(t, raw); c.ReportData != data || c.TEE != attest.SNP || tee.Kind() != enclave.SNP {
			t.Errorf("%s: claims = %+v, want SEV-SNP with the requested report data", name, c)
		}
		if (asked == 1) != (name == "certificates apart") {
			t.Errorf("%s: %d calls of Endorse, want one only if the host gives no certificates", name, asked)
		}
	}
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*fake)
		says   string
	}{
		"no certificates":    {func(f *fake) { f.table = false }, "collateral:"},
		"another challenge":  {func(f *fake) { f.mangle = func(r []byte) { r[0x50]++ } }, "requested report data"},
		"an empty answer":    {func(f *fake) { f.mangle = func(r []byte) { clear(r) } }, "malformed"},
		"a device, not ours": {func(f *fake) { f.configfs, f.device = false, syscall.EACCES }, "DeviceAllow="},
		"no guest":           {func(f *fake) { f.configfs, f.device = false, syscall.ENOENT }, "not supported"},
	} {
		f := newFake(t)
		c.change(f)
		tee, err := Open(Config{Kernel: f})
		if err == nil {
			_, err = tee.Quote(t.Context(), [64]byte{})
		} else if !errors.Is(err, enclave.ErrUnsupported) {
			t.Errorf("%s: Open = %v, want ErrUnsupported", name, err)
		}
		if err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v; want %q", name, err, c.says)
		}
	}
	if _, err := new(TEE).Quote(t.Context(), [64]byte{}); !errors.Is(err, enclave.ErrUnsupported) {
		t.Errorf("Quote on the zero TEE = %v, want ErrUnsupported", err)
	}
}

// belowSVSM is a kernel at VMPL 2. A new configfs entry defaults to level 0, and the secure processor refuses a report for a more privileged
// level than the caller's. So Quote must set privlevel first.
type belowSVSM struct {
	*fake
	level int
}

const levelBelowSVSM = 2

func (k *belowSVSM) Mkdir(dir string) error {
	k.level, k.written = 0, 0
	return k.fake.Mkdir(dir)
}

func (k *belowSVSM) Write(name string, data []byte) error {
	if path.Base(name) != "privlevel" {
		return k.fake.Write(name, data)
	}
	level, err := strconv.Atoi(strings.TrimSpace(string(data)))
	if err != nil || level < levelBelowSVSM || level > 3 {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.EINVAL}
	}
	k.level = level
	k.written++ // this write counts, too
	return nil
}

func (k *belowSVSM) Read(name string, limit int) ([]byte, error) {
	switch base := path.Base(name); {
	case base == "privlevel_floor":
		return []byte(strconv.Itoa(levelBelowSVSM) + "\n"), nil
	case (base == "outblob" || base == "auxblob") && k.level < levelBelowSVSM:
		return nil, &fs.PathError{Op: "read", Path: name, Err: syscall.EINVAL}
	}
	return k.fake.Read(name, limit)
}

func TestGuestBelowAnSVSM(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	tee, err := Open(Config{Kernel: &belowSVSM{fake: f}})
	if err != nil {
		t.Fatal(err)
	}
	raw, err := tee.Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	f.verifyEvidence(t, raw)
}
