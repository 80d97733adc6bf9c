package measure

import (
	"bytes"
	"debug/pe"
	"encoding/binary"
	"fmt"
	"slices"
)

const vendorCert = ".vendor_cert" // the section with the keys that shim was built with

func isVendorCert(s *pe.Section) bool { return s.Name == vendorCert }

// Types of signature lists (UEFI 2.10, section 32.4.1), and the owner that shim names.
var (
	certX509   = id(0xa5c059a1, 0x94e4, 0x4aa7, 0x87b5, 0xab155c2bf072)
	certSHA256 = id(0xc1c41626, 0x504c, 0x4092, 0xaca9, 0x41f936934328)
	shimOwner  = id(0x605dab50, 0xe046, 0x4300, 0xabb6, 0x3dd810dd8b23)
)

// signatureList is a list with one entry.
func signatureList(kind guid, data []byte) []byte {
	const header = 28
	entry := len(shimOwner) + len(data)
	list := slices.Clone(kind[:])
	for _, n := range []int{header + entry, 0, entry} {
		list = binary.LittleEndian.AppendUint32(list, uint32(n))
	}
	return append(append(list, shimOwner[:]...), data...)
}

// shim is what shim measures before it starts GRUB: the keys that it accepts, the ones that it refuses, and that it trusts the first.
func (p *program) shim() ([]step, error) {
	table, err := p.section(vendorCert)
	if err != nil {
		return nil, err
	}
	// Sizes of the accepted and of the refused keys, and where they are.
	const head = 16
	if len(table) < head {
		return nil, fmt.Errorf("%w: shim with %d bytes of keys", ErrImage, len(table))
	}
	var lists [2][]byte
	for i := range lists {
		size, at := uint64(binary.LittleEndian.Uint32(table[4*i:])), uint64(binary.LittleEndian.Uint32(table[8+4*i:]))
		if at+size > uint64(len(table)) {
			return nil, fmt.Errorf("%w: the keys of shim do not fit into their section", ErrImage)
		}
		switch list := table[at : at+size]; {
		case size == 0:
			lists[i] = signatureList(certSHA256, make([]byte, 32)) // the hash of nothing that exists
		case i == 0 && !bytes.HasPrefix(list, certX509[:]) && !bytes.HasPrefix(list, certSHA256[:]):
			lists[i] = signatureList(certX509, list) // a certificate alone
		default:
			lists[i] = list
		}
	}
	steps := []step{{pcr: 14, kind: evIPL, data: lists[0], text: "MokList"}, {pcr: 14, kind: evIPL, data: lists[1], text: "MokListX"}}
	name := utf16Bytes("MokListTrusted")
	if bytes.Contains(p.raw, name) { // older versions do not know it
		steps = append(steps, step{pcr: 14, kind: evIPL, data: []byte{1}, text: "MokListTrusted"})
	}
	return steps, nil
}
