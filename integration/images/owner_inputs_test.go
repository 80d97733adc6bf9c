//go:build linux

package images

import (
	"debug/pe"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

// This file builds the inputs that the owner of a VM controls: UEFI variables, EFI programs, and modified disks.

// littleEndian joins numbers, bytes and strings.
func littleEndian(values ...any) (out []byte) {
	for _, value := range values {
		if text, ok := value.(string); ok {
			value = []byte(text)
		}
		var err error
		if out, err = binary.Append(out, binary.LittleEndian, value); err != nil {
			panic(err)
		}
	}
	return out
}

func wideString(text string) []byte { return littleEndian(utf16.Encode([]rune(text + "\x00"))) }

// Vendors of UEFI variables.
const (
	uefiVendor    = "8be4df61-93ca-11d2-aa0d-00e098032b8c"
	systemdVendor = "8cf2644b-4b0b-428f-9387-6d876050dc67"
)

// variableAttributes marks a variable as non-volatile, and as readable by the firmware and the kernel.
const variableAttributes = uint32(7)

type variable struct {
	vendor, name string
	data         []byte
}

func (v variable) vendorGUID() []byte {
	id, _ := hex.DecodeString(strings.ReplaceAll(v.vendor, "-", ""))
	slices.Reverse(id[:4])
	slices.Reverse(id[4:6])
	slices.Reverse(id[6:8])
	return id
}

// flashWith returns a store with these variables, in the format of EDK2's VariableFormat.h.
func flashWith(t *testing.T, variables ...variable) string {
	t.Helper()
	const headers, startID, added = 100, uint16(0x55AA), uint16(0x3F)
	var store []byte
	for _, v := range variables {
		name := wideString(v.name)
		store = littleEndian(store, startID, added, variableAttributes, [28]byte{}, uint32(len(name)), uint32(len(v.data)), v.vendorGUID(), name, v.data)
		store = append(store, "\xff\xff\xff"[:-len(store)&3]...)
	}
	flash := copyFile(t, firmwareVariables)
	writeAt(t, flash, headers, store)
	return flash
}

// variablesFile returns the file NvVars, which OVMF reads from the EFI partition if it has no flash memory. See its SerializeVariablesLib.
func variablesFile(variables ...variable) (file []byte) {
	for _, v := range variables {
		name := wideString(v.name)
		file = littleEndian(file, uint32(len(name)), name, v.vendorGUID(), variableAttributes, uint32(len(v.data)), v.data)
	}
	return file
}

// loadOption is the value of a variable Boot#### or Driver####: UEFI 2.10, section 3.1.3.
func loadOption(file string, arguments []byte) []byte {
	const filePath = "\x04\x04"
	name := wideString(file)
	return optionWithPath(littleEndian(filePath, uint16(4+len(name)), name), arguments)
}

// firmwareOption is like loadOption, for a program inside OVMF.
func firmwareOption(guid string) []byte {
	const volume, file, ovmfVolume = "\x04\x07\x14\x00", "\x04\x06\x14\x00", "7cb8bdc9-f8eb-4f34-aaea-3ee4af6516a1"
	return optionWithPath(littleEndian(volume, variable{vendor: ovmfVolume}.vendorGUID(), file, variable{vendor: guid}.vendorGUID()), nil)
}

func optionWithPath(path, arguments []byte) []byte {
	const active, end = uint32(1), "\x7f\xff\x04\x00"
	path = append(path, end...)
	return littleEndian(active, uint16(len(path)), wideString("owner"), path, arguments)
}

// Subsystems of EFI programs.
const (
	efiApplication = 10
	efiDriver      = 11
)

// efiProgram returns a program that the firmware loads, and that ends at once.
func efiProgram(subsystem uint16, more ...firmwaretest.Section) []byte {
	const returnZero, page, optionalHeader, sectionTable = "\x31\xc0\xc3", 0x1000, 0x58, 0x148
	file := firmwaretest.Program(append([]firmwaretest.Section{{Name: ".text", Data: []byte(returnZero)}}, more...)...)
	for at, value := range map[int]any{
		optionalHeader - 2:  uint16(2),                      // an executable
		optionalHeader + 16: uint32(page),                   // its entry point
		optionalHeader + 56: uint32(page * (len(more) + 2)), // its size in memory
		optionalHeader + 68: subsystem,
		sectionTable + 36:   uint32(0x60000020), // the first section is code
	} {
		copy(file[at:], littleEndian(value))
	}
	return file
}

// partitionStart returns the offset of an image's partition. The EFI partition has the number 0.
func partitionStart(t *testing.T, disk string, number int) int64 {
	t.Helper()
	return 512 * int64(binary.LittleEndian.Uint64(readAt(t, disk, 1024+128*int64(number)+32, 8)))
}

// withEFIFile returns a copy of an image that has one more file on its EFI partition.
func withEFIFile(t *testing.T, img *image, name string, content []byte) string {
	t.Helper()
	disk, folder := copyFile(t, img.raw), t.TempDir()
	writeFile(t, filepath.Join(folder, name), string(content))
	top, _, _ := strings.Cut(name, "/")
	runOnHost(t, exec.Command("mcopy", "-s", "-o", "-i", fmt.Sprintf("%s@@%d", disk, partitionStart(t, disk, 0)), filepath.Join(folder, top), "::"))
	return disk
}

func readAt(t *testing.T, name string, offset int64, size int) []byte {
	t.Helper()
	file, err := os.Open(name)
	must(t, err)
	defer file.Close()
	content := make([]byte, size)
	_, err = file.ReadAt(content, offset)
	must(t, err)
	return content
}

func writeAt(t *testing.T, name string, offset int64, content []byte) {
	t.Helper()
	file, err := os.OpenFile(name, os.O_WRONLY, 0)
	must(t, err)
	defer file.Close()
	_, err = file.WriteAt(content, offset)
	must(t, err)
}

// kernelWithoutPEHeader returns a file with the image's kernel. The firmware can start it only by Linux's old boot protocol.
func kernelWithoutPEHeader(t *testing.T, img *image) string {
	t.Helper()
	file, err := pe.Open(img.efi)
	must(t, err)
	defer file.Close()
	kernel, err := file.Section(".linux").Data()
	must(t, err)
	clear(kernel[:len("MZ")])
	name := filepath.Join(t.TempDir(), "kernel")
	writeFile(t, name, string(kernel))
	return name
}
