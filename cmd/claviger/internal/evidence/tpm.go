package evidence

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/textfile"
)

// This file parses the output formats of tpm2-tools.

type algorithm struct {
	name string
	size int // of a PCR, in bytes
}

var algorithms = map[azure.Algorithm]algorithm{
	azure.SHA1:   {"sha1", 20},
	azure.SHA256: {"sha256", 32},
	azure.SHA384: {"sha384", 48},
	azure.SHA512: {"sha512", 64},
}

// quoteField returns a field of the YAML that tpm2_quote prints, or nil.
func quoteField(raw []byte, key string) []byte {
	text, _ := textfile.Text(raw)
	for line := range strings.Lines(string(text)) {
		if digits, ok := strings.CutPrefix(strings.TrimSpace(line), key+": "); ok {
			if value, err := hex.DecodeString(digits); err == nil {
				return value
			}
		}
	}
	return nil
}

// decodeTPMMessage returns the TPMS_ATTEST in a file. The file may also be a TPM2B_ATTEST, which adds a 2-byte size in front,
// or the YAML output of tpm2_quote.
func decodeTPMMessage(raw []byte) ([]byte, error) {
	if message := quoteField(raw, "quoted"); message != nil {
		return message, nil
	}
	raw, err := binaryPart(raw, "message", files.TPMMessage)
	// Remove the size prefix of a TPM2B_ATTEST.
	if len(raw) > 2 && int(binary.BigEndian.Uint16(raw)) == len(raw)-2 {
		raw = raw[2:]
	}
	return raw, err
}

// decodeTPMSignature returns the plain signature in a file. The file may also be a TPMT_SIGNATURE, which tpm2_quote writes by
// default, or the YAML output of tpm2_quote.
func decodeTPMSignature(raw []byte) ([]byte, error) {
	if signature := quoteField(raw, "sig"); signature != nil {
		return signature, nil
	}
	raw, err := binaryPart(raw, "signature", files.TPMSignature)
	if err != nil {
		return raw, err
	}

	const (
		headerSize = 6    // of a TPMT_SIGNATURE: scheme, hash algorithm and size, 2 bytes each
		rsassa     = 0x14 // TPM_ALG_RSASSA, the lowest signature scheme that is recognised
		ecdsa      = 0x18 // TPM_ALG_ECDSA, the highest
	)
	hasPlainRSASize := len(raw)%128 == 0 // 256, 384 or 512 bytes
	if len(raw) < headerSize || hasPlainRSASize {
		return raw, nil
	}
	scheme := binary.BigEndian.Uint16(raw)
	hash := azure.Algorithm(binary.BigEndian.Uint16(raw[2:]))
	size := int(binary.BigEndian.Uint16(raw[4:]))
	switch {
	case scheme < rsassa || scheme > ecdsa || algorithms[hash].size == 0:
		return raw, nil // not a TPMT_SIGNATURE
	case scheme != rsassa || hash != azure.SHA256:
		return nil, fmt.Errorf("it is a TPMT_SIGNATURE with scheme %#x and %s; Azure's attestation key signs with rsassa and sha256",
			scheme, algorithms[hash].name)
	case size != len(raw)-headerSize:
		return nil, fmt.Errorf("it is a TPMT_SIGNATURE for %d bytes, and %d follow", size, len(raw)-headerSize)
	}
	return raw[headerSize:], nil
}

type banks = map[azure.Algorithm]azure.Bank

var errPCRForm = errors.New(`they are in no known form; take the file of 'tpm2_quote -o', the output of tpm2_pcrread, or {"sha256": {"0": HEX}}`)

// readPCRs parses a file of PCR values. A file of bare values does not say which PCRs they belong to, so readPCRs takes that
// from the TPM quote's message. The values are not verified here; the caller checks them against the digest in the quote.
func readPCRs(raw, message []byte) (banks, error) {
	q, err := azure.ParseQuote(message)
	if err != nil {
		return nil, err
	}
	found, err := parsePCRFile(raw, q.Selections)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", azure.ErrPCRs, err)
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("%w: %w", azure.ErrPCRs, errPCRForm)
	}
	return found, nil
}

// parsePCRFile tries each known format. It returns no banks if none fits.
func parsePCRFile(raw []byte, selections []azure.Selection) (banks, error) {
	decoded, err := files.Binary(raw, "list of PCRs")
	if err != nil {
		return parseTextPCRs(raw)
	}
	if found := parsePCRValues(decoded, selections); found != nil {
		return found, nil
	}
	return parseSerializedPCRs(decoded), nil
}

// parsePCRValues parses the concatenated values of the selected PCRs (tpm2_quote -F values). It returns nil if the size of raw
// does not match the selections.
func parsePCRValues(raw []byte, selections []azure.Selection) banks {
	found := make(banks)
	for _, s := range selections {
		size := algorithms[s.Algorithm].size
		bank := make(azure.Bank)
		// s.PCRs is a bit mask. Visit its set bits, lowest first.
		for rest := s.PCRs; rest != 0; rest &= rest - 1 {
			if len(raw) < size {
				return nil
			}
			bank[bits.TrailingZeros32(rest)] = raw[:size]
			raw = raw[size:]
		}
		found[s.Algorithm] = bank
	}
	if len(raw) > 0 {
		return nil
	}
	return found
}

// parseSerializedPCRs parses the default format (tpm2_quote -F serialized), which consists of C structures with their padding,
// in little endian. It returns nil for any other input.
func parseSerializedPCRs(raw []byte) banks {
	var header struct { // TPML_PCR_SELECTION, and the number of lists
		Count      uint32
		Selections [16]struct {
			Algorithm azure.Algorithm
			Size      uint8
			PCRs      uint32
			_         uint8
		}
		Lists uint32
	}
	var list struct { // TPML_DIGEST
		Count   uint32
		Digests [8]struct {
			Size  uint16
			Value [64]byte
		}
	}

	r := bytes.NewReader(raw)
	if binary.Read(r, binary.LittleEndian, &header) != nil || header.Count > uint32(len(header.Selections)) {
		return nil
	}
	var values []byte
	for range header.Lists {
		if binary.Read(r, binary.LittleEndian, &list) != nil || list.Count > uint32(len(list.Digests)) {
			return nil
		}
		for _, d := range list.Digests[:list.Count] {
			values = append(values, d.Value[:min(int(d.Size), len(d.Value))]...)
		}
	}

	var selections []azure.Selection
	for _, s := range header.Selections[:header.Count] {
		// Only the first s.Size bytes of the bit mask are in use.
		usedBits := uint32(1)<<(8*min(s.Size, 4)) - 1
		selections = append(selections, azure.Selection{Algorithm: s.Algorithm, PCRs: s.PCRs & usedBits})
	}
	return parsePCRValues(values, selections)
}

var (
	bankLine = lazyregexp.New(`^(\w+) *:$`)
	pcrLine  = lazyregexp.New(`^(\d+) *: *(\S+)$`)
)

// parseTextPCRs parses PCR values in JSON, or in the YAML that tpm2_pcrread and tpm2_quote print.
func parseTextPCRs(raw []byte) (banks, error) {
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, err
	}
	var file map[string]map[string]string
	if json.Unmarshal(text, &file) != nil {
		file = scanPCRYAML(string(text))
	}

	found := make(banks)
	for id, a := range algorithms {
		if file[a.name] != nil {
			found[id] = make(azure.Bank)
		}
		for number, digits := range file[a.name] {
			n, numberErr := strconv.Atoi(number)
			value, valueErr := parseHex(digits, anySize)
			if err := errors.Join(numberErr, valueErr); err != nil {
				return nil, fmt.Errorf("PCR %q: %w", number, err)
			}
			found[id][n] = value
		}
	}
	return found, nil
}

// scanPCRYAML returns the PCR values in the YAML of tpm2-tools, by bank name and PCR number. It ignores all other lines.
func scanPCRYAML(text string) map[string]map[string]string {
	file := make(map[string]map[string]string)
	bank := make(map[string]string)
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		// A line such as "sha256:" starts a bank, and a line such as "4 : 0xA1B2…" gives a PCR's number and value.
		if m := bankLine.FindStringSubmatch(line); m != nil {
			bank = make(map[string]string)
			file[m[1]] = bank
		} else if m := pcrLine.FindStringSubmatch(line); m != nil {
			bank[m[1]] = m[2]
		}
	}
	return file
}
