package grub

import (
	"bytes"
	"compress/zlib"
	"debug/elf"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

func TestParseProgram(t *testing.T) {
	t.Parallel()
	for _, search := range []bool{false, true} {
		p, err := ParseProgram(firmwaretest.GRUB("/EFI/debian", search, "normal", "tpm", "peimage"))
		if err != nil {
			t.Fatal(err)
		}
		if p.Prefix != "/EFI/debian" || !slices.Equal(p.Modules, []string{"normal", "tpm", "peimage"}) || p.Twice != search || !p.Stub() {
			t.Errorf("program = %+v, want the given prefix and modules, Stub() and Twice = %t", p, search)
		}
	}
	good := firmwaretest.GRUB("/EFI/debian", false, "normal", "tpm")
	// A compressed ELF section could expand from a few bytes to any size that it declares.
	var packed bytes.Buffer
	if err := binary.Write(&packed, binary.LittleEndian, elf.Chdr64{Type: uint32(elf.COMPRESS_ZLIB), Size: 4, Addralign: 1}); err != nil {
		t.Fatal(err)
	}
	w := zlib.NewWriter(&packed)
	if _, err := w.Write([]byte("tpm\x00")); err != nil || w.Close() != nil {
		t.Fatalf("could not write or close the compressed section (write error: %v)", err)
	}
	section := append(make([]byte, 64), 1, 0, 0, 0, 1, 0, 0, 0, 0, 0)
	compressed := slices.Concat(section[:len(section)-1], []byte{byte(elf.SHF_COMPRESSED >> 8)})
	for name, raw := range map[string][]byte{
		"compressed":      bytes.Replace(firmwaretest.GRUB("/EFI/debian", false, packed.String(), "normal", "tpm"), section, compressed, 1),
		"nothing":         nil,
		"half":            good[:len(good)/2],
		"other program":   firmwaretest.Program(firmwaretest.Section{Name: ".text", Data: []byte("x")}),
		"no modules":      firmwaretest.Program(firmwaretest.Section{Name: "mods", Data: []byte("x")}),
		"no tpm":          firmwaretest.GRUB("/EFI/debian", false, "normal"),
		"no directory":    firmwaretest.GRUB("", false, "normal", "tpm"),
		"broken module":   bytes.Replace(good, []byte("\x7FELF"), []byte("none"), 1),
		"module too long": bytes.Replace(good, []byte("\x03\x00\x00\x00\x14\x00"), []byte("\x03\x00\x00\x00\x14\xFF"), 1),
	} {
		p, err := ParseProgram(raw)
		if !errors.Is(err, ErrProgram) && !errors.Is(err, ErrUnsupported) {
			t.Errorf("%s: got %v, want ErrProgram or ErrUnsupported", name, err)
		}
		if p != nil {
			t.Errorf("%s: got the program %+v, want none", name, p)
		}
	}
}

func FuzzParseProgram(f *testing.F) {
	f.Add(firmwaretest.GRUB("/EFI/debian", true, "normal", "tpm"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if p, err := ParseProgram(raw); (p == nil) != (err != nil) {
			t.Fatalf("ParseProgram = %v, %v; want either a program or an error", p, err)
		}
	})
}
