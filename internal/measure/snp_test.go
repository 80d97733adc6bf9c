package measure

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

// The expected measurements are by https://github.com/virtee/sev-snp-measure at commit 8f2b337e38bc83f87cd30f3253cdfe8e3e12cc3a, from the same
// images, kernel, initial file system and command line.
func TestSNPMeasurement(t *testing.T) {
	t.Parallel()
	amdSEV, ovmf := firmwaretest.Image(true), firmwaretest.Image(false)
	for _, c := range []struct {
		name  string
		guest SNPGuest
		want  string
	}{
		{"kernel hashes", SNPGuest{Firmware: amdSEV, Hashes: true, Cmdline: "console=ttyS0 loglevel=7", Features: 0x21},
			"18567d531e2179382a60cc9d7d041ed5c6bb6bfb2686415c56e60e3e62d787dad71ac7d456afb4bda1917efdf475751b"},
		{"SEV-SNP alone", SNPGuest{Firmware: amdSEV, Hashes: true, Cmdline: "console=ttyS0 loglevel=7", Features: 1},
			"0d64aec1c2592d8ca4adfff552ee8c0f27d85a634226a37c4798d4e9e758f68405168216e547e0158dfde69c5e50536b"},
		{"no kernel", SNPGuest{Firmware: amdSEV, Features: 0x21},
			"ffc17445b35bffdd8cf23d64e6ae00c50dfc54503a4cdc0f6290368f528fbe2e102dfe90ae0cdd1cb1154319a60f91e9"},
		{"four processors", SNPGuest{Firmware: amdSEV, CPUs: 4, Hashes: true, Features: 0x21},
			"9e5972fc4c809ac133b2ff63717729a423d62be07b52a440c435818256c6490c38e15f6a6d22ed89d1b68483a51bef9e"},
		{"plain OVMF", SNPGuest{Firmware: ovmf, Features: 1},
			"bd5eb6539cd09234c8a8371d9c3f98184321b492c411eb9d7d0bc67ef0917303a43c84a8e4d5299d1e68d6a113539bef"},
		{"Amazon", SNPGuest{Firmware: amdSEV, Hypervisor: EC2, Hashes: true, Features: 1},
			"1456d6a131630c9e07e903aa62137acf70b625d74e6fba534fbea3bc50eed3d82e24f2e36f826b085c2370fe7a1f6cf0"},
		{"Amazon, four processors", SNPGuest{Firmware: amdSEV, Hypervisor: EC2, CPUs: 4, Hashes: true, Features: 1},
			"12224aca8f6f58ab8d9600af23a9b9cb44f6068fef42f95f09e6dedb12bc6a40a85b3d6e5479ef0d0248350933912d17"},
		{"Google", SNPGuest{Firmware: amdSEV, Hypervisor: GCE, Hashes: true, Features: 1},
			"3eb4b79546f34d42ae856330b884ef0dd673b8dbcfdf1ecad4330cc518c6c9920bdd30bc7d0b5650021647f092e49192"},
		{"Google, four processors", SNPGuest{Firmware: amdSEV, Hypervisor: GCE, CPUs: 4, Hashes: true, Features: 1},
			"39c838bf3f4a69bbc948780179af1ff8a45143b0a403705b9234020e6356ed7c5117a97c4688ba5093e55c910ac920b2"},
	} {
		g := c.guest
		if g.CPUs == 0 {
			g.CPUs = 1
		}
		if g.Hypervisor == "" {
			g.Hypervisor, g.CPU = QEMU, "EPYC-v4"
		}
		if g.Hashes {
			g.Kernel, g.Initrd = []byte("a kernel"), []byte("an initial file system")
		}
		if got, err := g.Measurement(); err != nil || hex.EncodeToString(got) != c.want {
			t.Errorf("%s: Measurement = %x, %v; want %s", c.name, got, err, c.want)
		}
	}
	// A measurement that covers no kernel must not look like one that does.
	g := SNPGuest{Firmware: ovmf, Hypervisor: QEMU, CPU: "EPYC", CPUs: 1, Hashes: true}
	if got, err := g.Measurement(); !errors.Is(err, ErrUnsupported) || got != nil {
		t.Errorf("kernel hashes with firmware that has no section for them: got %x, %v; want ErrUnsupported", got, err)
	}
}

func TestBadFirmware(t *testing.T) {
	t.Parallel()
	good := firmwaretest.Image(true)
	edit := func(change func(b []byte)) []byte {
		b := slices.Clone(good)
		change(b)
		return b
	}
	metadata := bytes.Index(good, []byte("ASEV"))
	for name, raw := range map[string][]byte{
		"empty":            nil,
		"half a page":      good[:2048],
		"zeros":            make([]byte, 4096),
		"table too large":  edit(func(b []byte) { binary.LittleEndian.PutUint16(b[len(b)-50:], 0xFFFF) }),
		"table too small":  edit(func(b []byte) { binary.LittleEndian.PutUint16(b[len(b)-50:], 1) }),
		"entry of nothing": edit(func(b []byte) { binary.LittleEndian.PutUint16(b[len(b)-50-18:], 0) }),
		"many sections":    edit(func(b []byte) { binary.LittleEndian.PutUint32(b[metadata+12:], 1<<31) }),
		"large section":    edit(func(b []byte) { binary.LittleEndian.PutUint32(b[metadata+16+4:], 0xFFFFF000) }),
		"unknown section":  edit(func(b []byte) { binary.LittleEndian.PutUint32(b[metadata+16+8:], 99) }),
	} {
		g := SNPGuest{Firmware: raw, Hypervisor: QEMU, CPU: "EPYC", CPUs: 1}
		if got, err := g.Measurement(); err == nil || got != nil {
			t.Errorf("%s: Measurement = %x, %v; want only an error", name, got, err)
		}
	}
	for _, g := range []SNPGuest{
		{Firmware: good, Hypervisor: QEMU, CPU: "EPYC"},
		{Firmware: good, Hypervisor: QEMU, CPU: "EPYC", CPUs: MaxCPUs + 1},
		{Firmware: good, Hypervisor: QEMU, CPU: "Pentium", CPUs: 1},
		{Firmware: good, Hypervisor: "xen", CPU: "EPYC", CPUs: 1},
	} {
		if got, err := g.Measurement(); !errors.Is(err, ErrBoot) || got != nil {
			t.Errorf("%d %s on %s: Measurement = %x, %v; want ErrBoot", g.CPUs, g.CPU, g.Hypervisor, got, err)
		}
	}
}
