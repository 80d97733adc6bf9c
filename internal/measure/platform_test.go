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

// tdxFirmware is an image whose sections are where those of EDK2's OVMF were in 2023, with the configuration volume of 2025.02.
func tdxFirmware(t *testing.T) []byte {
	t.Helper()
	const volumeSize = 0x84000
	volume := bytes.Repeat([]byte{0xFF}, volumeSize)
	for at, text := range map[int]string{
		// The headers of the firmware volume and its variable store, then that of the area for variable updates.
		0: "000000000000000000000000000000008d2bf1ff96768b4ca9852747075b4f5000400800000000005f465648fffe04004800afb80000000284000000001000000000000000000000" +
			"782cf3aa7b949a43a1802e144ec37792b8ff03005afe000000000000",
		0x41000: "2b29589e687c7d49a0ce6500fd9f1b952caf2c64feffffffe00f000000000000",
	} {
		raw, err := hex.DecodeString(text)
		if err != nil {
			t.Fatal(err)
		}
		copy(volume[at:], raw)
	}
	raw := append(volume, firmwaretest.Image(true)...)
	metadata := raw[bytes.LastIndex(raw, []byte("TDVF"))+16:]
	for i, s := range []struct{ size, kind, address, memory uint32 }{
		{volumeSize, tdxVariables, 0xFFC00000, volumeSize}, {0, tdxMemory, 0x810000, 0x10000}, {0, tdxMemory, 0x80B000, 0x2000}, {0, tdxHandoff, 0x809000, 0x2000}, {0, tdxMemory, 0x800000, 0x6000},
	} {
		section := metadata[32*i:][:32]
		clear(section)
		binary.LittleEndian.PutUint32(section[4:], s.size)
		binary.LittleEndian.PutUint32(section[8:], s.address)
		binary.LittleEndian.PutUint32(section[16:], s.memory)
		binary.LittleEndian.PutUint32(section[24:], s.kind)
	}
	binary.LittleEndian.PutUint32(raw[bytes.LastIndex(raw, []byte("TDVF"))+12:], 5)
	return raw
}

// The predicted RTMR0 matches the recorded log of a TDX guest with 8 GiB under QEMU.
func TestRTMR0AsRecorded(t *testing.T) {
	t.Parallel()
	recorded := mustParse(t, readLog(t, "qemu-tdx.bin"))
	p := &Platform{Firmware: tdxFirmware(t), Memory: 8 << 30, Log: recorded, OldFirmware: true}
	l, taken, err := p.RTMR0()
	if err != nil {
		t.Fatal(err)
	}
	if got, want := eventDigests(l, 0), eventDigests(recorded, 0); !slices.Equal(got, want) || len(want) != 14 || len(taken) != 8 {
		t.Errorf("digests = %q, want %q; %d events copied from the log, want 8 of 14", got, want, len(taken))
	}
	if got, want := l.Replay()[0], recorded.Replay()[0]; !bytes.Equal(got, want) {
		t.Errorf("%x, want %x", got, want)
	}
	// Given the ACPI files, only boot variables and separators are still copied from the log.
	p.ACPI = [][]byte{[]byte("loader"), []byte("rsdp"), []byte("tables")}
	other, taken, err := p.RTMR0()
	if err != nil || len(taken) != 5 || len(other.Unchecked) != 1 || hex.EncodeToString(other.Events[10].Digest) != hex.EncodeToString(RTMR.sum([]byte("tables"))) {
		t.Errorf("RTMR0 with ACPI files: error %v, copied %v, log %+v; want 5 copied events, 1 unchecked item and the tables' digest", err, taken, other)
	}
	p.ACPI, p.Memory = nil, 2<<30
	if other, _, err := p.RTMR0(); err != nil || bytes.Equal(other.Replay()[0], l.Replay()[0]) {
		t.Errorf("a smaller memory size did not give another RTMR0 (error: %v)", err)
	}
}

// EDK2 from 2025.05 on logs settings of QEMU before the ACPI files, with the same type of event.
func TestRTMR0KeepsSettingsOfQEMU(t *testing.T) {
	t.Parallel()
	recorded := mustParse(t, readLog(t, "qemu-tdx.bin"))
	setting := Event{Type: evPlatformConfig, Digest: RTMR.sum([]byte("boot menu")), Data: []byte("QEMU FW CFG\x00etc/boot-menu-wait")}
	at := slices.IndexFunc(recorded.Events, func(e Event) bool { return e.Type == evPlatformConfig })
	recorded.Events = slices.Insert(recorded.Events, at, setting)
	p := &Platform{Firmware: tdxFirmware(t), Memory: 8 << 30, Log: recorded, OldFirmware: true, ACPI: [][]byte{[]byte("loader"), []byte("rsdp"), []byte("tables")}}
	l, _, err := p.RTMR0()
	if err != nil {
		t.Fatal(err)
	}
	var got [][]byte
	for _, e := range l.Events {
		if e.Type == evPlatformConfig {
			got = append(got, e.Digest)
		}
	}
	if want := [][]byte{setting.Digest, RTMR.sum(p.ACPI[0]), RTMR.sum(p.ACPI[1]), RTMR.sum(p.ACPI[2])}; !slices.EqualFunc(got, want, bytes.Equal) {
		t.Errorf("%x, want %x", got, want)
	}
}

func TestBadPlatforms(t *testing.T) {
	t.Parallel()
	good := Platform{Firmware: tdxFirmware(t), Memory: 8 << 30, Log: mustParse(t, readLog(t, "qemu-tdx.bin")), OldFirmware: true}
	for name, c := range map[string]struct {
		change func(p *Platform)
		want   error
	}{
		"no log":                  {func(p *Platform) { p.Log = nil }, ErrAlgorithm},
		"log of a TPM":            {func(p *Platform) { p.Log = mustParse(t, readLog(t, "ubuntu-1804-sev.bin")) }, ErrAlgorithm},
		"log without events":      {func(p *Platform) { p.Log = &Log{Kind: RTMR} }, ErrLog},
		"no firmware":             {func(p *Platform) { p.Firmware = nil }, ErrFirmware},
		"too many tables":         {func(p *Platform) { p.ACPI = make([][]byte, 4) }, ErrLog},
		"newer firmware":          {func(p *Platform) { p.OldFirmware = false }, ErrLog},
		"no memory":               {func(p *Platform) { p.Memory = 0 }, ErrBoot},
		"much memory":             {func(p *Platform) { p.Memory = 1 << 63 }, ErrBoot},
		"firmware with a monitor": {func(p *Platform) { p.Firmware = append([]byte("IGVM"), make([]byte, 5000)...) }, ErrUnsupported},
	} {
		p := good
		c.change(&p)
		if l, taken, err := p.RTMR0(); !errors.Is(err, c.want) || l != nil || taken != nil {
			t.Errorf("%s: got %v, want %v and no results", name, err, c.want)
		}
	}
}
