package measure

import (
	"bytes"
	"debug/pe"
	"encoding/binary"
	"fmt"
	"slices"
)

// vendorCert is the PE section with the keys that shim, the first-stage boot loader for Secure Boot, was built with.
const vendorCert = ".vendor_cert"

func isVendorCert(s *pe.Section) bool { return s.Name == vendorCert }

// Types of signature lists (UEFI 2.10, section 32.4.1), and the owner GUID that shim puts into its entries.
var (
	certX509   = newGUID(0xa5c059a1, 0x94e4, 0x4aa7, 0x87b5, 0xab155c2bf072)
	certSHA256 = newGUID(0xc1c41626, 0x504c, 0x4092, 0xaca9, 0x41f936934328)
	shimOwner  = newGUID(0x605dab50, 0xe046, 0x4300, 0xabb6, 0x3dd810dd8b23)
)

// signatureList returns an EFI signature list with one entry, which belongs to shim.
func signatureList(kind guid, data []byte) []byte {
	const header = 28
	entry := len(shimOwner) + len(data)
	list := slices.Clone(kind[:])
	for _, n := range []int{header + entry, 0, entry} { // the sizes of the list, of its signature header, and of an entry
		list = binary.LittleEndian.AppendUint32(list, uint32(n))
	}
	list = append(list, shimOwner[:]...)
	return append(list, data...)
}

// shimSteps returns what shim measures before it starts GRUB: its allowed keys (MokList), its revoked keys (MokListX), and
// the flag that marks the allowed keys as trusted (MokListTrusted).
func (p *program) shimSteps() ([]step, error) {
	table, err := p.readSection(vendorCert)
	if err != nil {
		return nil, err
	}
	// The section begins with the sizes of the allowed and of the revoked keys, followed by their two offsets.
	const head = 16
	if len(table) < head {
		return nil, fmt.Errorf("%w: shim with %d bytes of keys", ErrImage, len(table))
	}
	const allowedKeys, revokedKeys = 0, 1 // indexes into lists
	var lists [2][]byte
	for i := range lists {
		size := uint64(binary.LittleEndian.Uint32(table[4*i:]))
		at := uint64(binary.LittleEndian.Uint32(table[8+4*i:]))
		if at+size > uint64(len(table)) {
			return nil, fmt.Errorf("%w: the keys of shim do not fit into their section", ErrImage)
		}
		list := table[at : at+size]
		switch {
		case size == 0:
			lists[i] = signatureList(certSHA256, make([]byte, 32)) // a placeholder hash that matches no file
		case i == allowedKeys && !bytes.HasPrefix(list, certX509[:]) && !bytes.HasPrefix(list, certSHA256[:]):
			lists[i] = signatureList(certX509, list) // a bare certificate, which shim wraps in a list
		default:
			lists[i] = list
		}
	}
	steps := []step{
		{pcr: 14, eventType: evIPL, data: lists[allowedKeys], subject: "MokList"},
		{pcr: 14, eventType: evIPL, data: lists[revokedKeys], subject: "MokListX"},
	}
	name := utf16Bytes("MokListTrusted")
	if bytes.Contains(p.raw, name) { // older versions of shim do not have this variable
		steps = append(steps, step{pcr: 14, eventType: evIPL, data: []byte{1}, subject: "MokListTrusted"})
	}
	return steps, nil
}
