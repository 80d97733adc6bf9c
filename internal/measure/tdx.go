package measure

import (
	"crypto/sha512"
	"encoding/binary"
	"fmt"
	"hash"
)

// Attributes of a section in the TDX metadata of the firmware (OvmfPkg/ResetVector/X64/IntelTdxMetadata.asm).
const (
	tdxMeasured   = 1 // its contents go into MRTD
	tdxAddedLater = 2 // its pages are added once the TD runs
)

// MRTD returns the measurement of a TD that starts with the given firmware. It covers the firmware's pages in the order in
// which the host adds them (Intel TDX Module Base Architecture Specification, TDH.MEM.PAGE.ADD and TDH.MR.EXTEND).
//
// Linux adds and measures one page at a time. If wholeSections is true, MRTD instead models a host with Intel's patches from
// before Linux supported TDX. Such a host adds all pages of a section before it measures them.
func MRTD(firmware []byte, wholeSections bool) ([]byte, error) {
	f, err := parseFirmware(firmware)
	if err != nil {
		return nil, err
	}
	metadata, err := f.metadataSections(guidTDX, "TDVF", tdxDescriptorSize)
	if err != nil {
		return nil, err
	}

	h := sha512.New384()
	var total uint64
	measuredAny := false
	for _, s := range metadata {
		offset := uint64(binary.LittleEndian.Uint32(s))     // of the contents in the file
		length := uint64(binary.LittleEndian.Uint32(s[4:])) // of the contents in the file
		address := binary.LittleEndian.Uint64(s[8:])
		size := binary.LittleEndian.Uint64(s[16:]) // in memory
		attributes := binary.LittleEndian.Uint32(s[28:])
		pageAligned := address%pageSize == 0 && size%pageSize == 0
		contentsFit := length <= size && offset+length <= uint64(len(f.raw))
		if size > maxMeasured || !pageAligned || !contentsFit {
			return nil, fmt.Errorf("%w: a section of %d bytes at %#x", ErrFirmware, size, address)
		}
		total += size
		if total > maxMeasured {
			return nil, fmt.Errorf("%w: its sections have more than %d bytes", ErrFirmware, maxMeasured)
		}
		unknownAttributes := attributes &^ (tdxMeasured | tdxAddedLater)
		if unknownAttributes != 0 || attributes == tdxMeasured|tdxAddedLater { // pages that are added later cannot be measured
			return nil, fmt.Errorf("%w: a section with the attributes %#x", ErrFirmware, attributes)
		}
		if attributes&tdxAddedLater != 0 {
			continue
		}

		contents := f.raw[offset : offset+length]
		measured := attributes&tdxMeasured != 0
		for page := uint64(0); page < size; page += pageSize {
			hashTDXOperation(h, "MEM.PAGE.ADD", address+page)
			if measured && !wholeSections {
				hashTDXContents(h, address, contents, page, page+pageSize)
			}
		}
		if measured && wholeSections {
			hashTDXContents(h, address, contents, 0, size)
		}
		if measured && size > 0 {
			measuredAny = true
		}
	}
	if !measuredAny {
		return nil, fmt.Errorf("%w: MRTD would cover none of its code", ErrUnsupported)
	}
	return h.Sum(nil), nil
}

// hashTDXOperation writes the 128-byte record with which the TDX module measures an operation on an address.
func hashTDXOperation(h hash.Hash, operation string, address uint64) {
	var record [128]byte
	copy(record[:], operation)
	binary.LittleEndian.PutUint64(record[16:], address)
	h.Write(record[:])
}

// hashTDXContents measures a range of the section at the given address, in the chunks that TDH.MR.EXTEND uses. The range is
// given as offsets into the section. Bytes beyond the section's contents are zero.
func hashTDXContents(h hash.Hash, address uint64, contents []byte, start, end uint64) {
	const chunkSize = 256
	for at := start; at < end; at += chunkSize {
		hashTDXOperation(h, "MR.EXTEND", address+at)
		var chunk [chunkSize]byte
		if at < uint64(len(contents)) {
			copy(chunk[:], contents[at:])
		}
		h.Write(chunk[:])
	}
}
