package nitro

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// MaxDocument bounds a document in bytes. It is AWS's limit for the payload, plus room for the COSE structure around it.
// Real documents have about 5 KiB.
const MaxDocument = maxPayload + 256

const (
	maxPayload     = 16 << 10
	maxDepth       = 4 // a payload has only two levels, but this is the lowest limit that the decoder accepts
	maxMembers     = 64
	maxPCRs        = 32
	maxCertificate = 1024
	maxPublicKey   = 1024
	maxUserData    = 1024 // also for the nonce; AWS's specification also says 512, but AWS signs longer values
	signatureSize  = 96

	tagSign1    = "\xd2"             // CBOR tag 18, which marks a COSE_Sign1 structure
	es384Header = "\xa1\x01\x38\x22" // the protected header {1: -35}, which names the algorithm ES384

	cborArrayOfFour     = 0x84
	cborIndefiniteArray = 0x9f
)

// Reasons why Parse refuses a document. It also returns ErrSignature, for a signature of the wrong size.
var (
	ErrTruncated = errors.New("nitro: the document is truncated")
	ErrTrailing  = errors.New("nitro: trailing bytes")
	ErrAlgorithm = errors.New("nitro: the headers must specify only ES384")
	ErrPayload   = errors.New("nitro: malformed document")

	// Each of these is an ErrPayload too.
	ErrTooLarge    = fmt.Errorf("%w: it is too large", ErrPayload)
	ErrTooDeep     = fmt.Errorf("%w: it is nested too deeply", ErrPayload)
	ErrRepeatedKey = fmt.Errorf("%w: a key is repeated", ErrPayload)
	ErrBothKinds   = fmt.Errorf("%w: it has both pcrs and nitrotpm_pcrs", ErrPayload)
)

// Document is an attestation document. Nothing in it is verified until [Verifier.Verify] accepts it. Do not change its fields:
// the signature covers the bytes that Parse read.
type Document struct {
	TPM         bool // true for an instance's NitroTPM, false for an enclave; the PCRs mean different things in each
	ModuleID    string
	Timestamp   time.Time      // in UTC, to the millisecond
	PCRs        map[int][]byte // 32, 48 or 64 bytes each; AWS writes 48
	Certificate []byte         // the leaf, in DER
	Bundle      [][]byte       // the issuers from the root down, in DER

	UserData, Nonce, PublicKey []byte // nil if absent or null

	payload, signature []byte
}

// InstanceID returns the EC2 instance id at the beginning of ModuleID, such as "i-0123456789abcdef0". An instance and its
// enclaves have the same one. If ModuleID has another form, InstanceID returns all of it.
func (d *Document) InstanceID() string {
	for _, module := range []string{"-enc", "-tpm"} {
		if at := strings.LastIndex(d.ModuleID, module); at > 0 {
			return d.ModuleID[:at]
		}
	}
	return d.ModuleID
}

// Debug reports whether this is an enclave in debug mode. The PCR0 of such an enclave is zero, and its parent instance
// can read its console.
func (d *Document) Debug() bool {
	pcr0, ok := d.PCRs[0]
	return !d.TPM && ok && len(bytes.TrimLeft(pcr0, "\x00")) == 0
}

// NotAfter returns the earliest expiry of a certificate in the document's chain, so that a machine can renew its own
// document in time. The result is not verified. It is the zero time if a certificate is malformed.
func (d *Document) NotAfter() (end time.Time) {
	for _, der := range d.chainBelowRoot() {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return time.Time{}
		}
		if end.IsZero() || c.NotAfter.Before(end) {
			end = c.NotAfter
		}
	}
	return end
}

// chainBelowRoot returns the certificates from the one below the root down to the leaf. It leaves out Bundle[0], which is
// the document's own copy of the root.
func (d *Document) chainBelowRoot() [][]byte {
	return slices.Concat(d.Bundle[min(1, len(d.Bundle)):], [][]byte{d.Certificate})
}

// Begins reports whether raw begins like an attestation document: with a CBOR array of four members or of indefinite
// length, optionally preceded by the COSE_Sign1 tag. No other kind of evidence begins this way.
func Begins(raw []byte) bool {
	raw = bytes.TrimPrefix(raw, []byte(tagSign1))
	return len(raw) > 0 && (raw[0] == cborArrayOfFour || raw[0] == cborIndefiniteArray)
}

// Parse decodes a document. All bytes of raw must belong to it. The result shares no memory with raw.
func Parse(raw []byte) (*Document, error) {
	if len(raw) > MaxDocument {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrTooLarge, len(raw), MaxDocument)
	}
	item, err := decodeItem(bytes.TrimPrefix(raw, []byte(tagSign1)))
	if err != nil {
		return nil, err
	}
	d, err := readSign1(item)
	if err != nil {
		return nil, err
	}

	payload, err := decodeItem(d.payload)
	if err != nil {
		return nil, fmt.Errorf("%w, in the payload", err)
	}
	fields, ok := payload.(map[any]any)
	if !ok {
		return nil, fmt.Errorf("%w: the payload is not a map", ErrPayload)
	}
	for _, read := range []func(map[any]any) error{d.readMetadata, d.readPCRs, d.readChain, d.readOptional} {
		if err := read(fields); err != nil {
			return nil, err
		}
	}
	return d, nil
}

// decoder is a strict CBOR decoder. It refuses repeated keys, tags and the value "undefined", and bounds depth and size.
var decoder = func() cbor.DecMode {
	const undefined = 23 // the decoder would otherwise treat this simple value as null
	simple, err := cbor.NewSimpleValueRegistryFromDefaults(cbor.WithRejectedSimpleValue(undefined))
	if err != nil {
		panic(err)
	}
	mode, err := cbor.DecOptions{
		DupMapKey:        cbor.DupMapKeyEnforcedAPF,
		TagsMd:           cbor.TagsForbidden,
		SimpleValues:     simple,
		MaxNestedLevels:  maxDepth,
		MaxArrayElements: maxMembers,
		MaxMapPairs:      maxMembers,
	}.DecMode()
	if err != nil {
		panic(err)
	}
	return mode
}()

// decodeItem decodes exactly one CBOR item. It decodes into an untyped value, because with a typed target the decoder
// would convert silently: a null key would become PCR 0, and an array of numbers would become a byte string.
func decodeItem(raw []byte) (item any, err error) {
	rest, err := decoder.UnmarshalFirst(raw, &item)
	switch {
	case err == nil && len(rest) == 0:
		return item, nil
	case err == nil:
		return nil, fmt.Errorf("%w: %d", ErrTrailing, len(rest))
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return nil, ErrTruncated
	case isType[*cbor.DupMapKeyError](err):
		return nil, ErrRepeatedKey
	case isType[*cbor.MaxNestedLevelError](err):
		return nil, ErrTooDeep
	case isType[*cbor.MaxArrayElementsError](err), isType[*cbor.MaxMapPairsError](err):
		return nil, fmt.Errorf("%w: a list or map has more than %d members", ErrTooLarge, maxMembers)
	}
	return nil, fmt.Errorf("%w: %.200s", ErrPayload, err.Error())
}

func isType[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// readSign1 decodes a COSE_Sign1 structure (RFC 9052, section 4.2). It sets only the document's payload and signature.
func readSign1(item any) (*Document, error) {
	parts, _ := item.([]any)
	if len(parts) != 4 {
		return nil, fmt.Errorf("%w: it is not a COSE_Sign1 structure", ErrPayload)
	}
	if protected, _ := parts[0].([]byte); string(protected) != es384Header {
		return nil, fmt.Errorf("%w: the protected header is %.16x", ErrAlgorithm, protected)
	}
	if unprotected, ok := parts[1].(map[any]any); !ok || len(unprotected) > 0 {
		return nil, fmt.Errorf("%w: the unprotected header is not an empty map", ErrAlgorithm)
	}
	d := new(Document)
	d.payload, _ = parts[2].([]byte)
	d.signature, _ = parts[3].([]byte)
	switch {
	case len(d.payload) == 0:
		return nil, fmt.Errorf("%w: it has no payload", ErrPayload)
	case len(d.payload) > maxPayload:
		return nil, fmt.Errorf("%w: a payload of %d bytes, the limit is %d", ErrTooLarge, len(d.payload), maxPayload)
	case len(d.signature) != signatureSize:
		return nil, fmt.Errorf("%w: it has %d bytes, and not %d", ErrSignature, len(d.signature), signatureSize)
	}
	return d, nil
}

// readMetadata reads the module id and the timestamp, and checks the digest algorithm.
func (d *Document) readMetadata(fields map[any]any) error {
	const year10000 = 253402300800000 // in Unix milliseconds; certificates and RFC 3339 cannot express later times
	d.ModuleID, _ = fields["module_id"].(string)
	digest, _ := fields["digest"].(string)
	milliseconds, _ := fields["timestamp"].(uint64)
	switch {
	case d.ModuleID == "":
		return fmt.Errorf("%w: module_id is missing, empty or not a string", ErrPayload)
	case digest != "SHA384":
		return fmt.Errorf("%w: digest is %.16q, and not SHA384", ErrPayload, digest)
	case milliseconds == 0 || milliseconds >= year10000:
		return fmt.Errorf("%w: timestamp is missing, or not a time in milliseconds", ErrPayload)
	}
	d.Timestamp = time.UnixMilli(int64(milliseconds)).UTC()
	return nil
}

// readPCRs reads the PCRs and sets d.TPM. Only the name of the PCR field distinguishes an instance from an enclave.
func (d *Document) readPCRs(fields map[any]any) error {
	name := "pcrs"
	_, d.TPM = fields["nitrotpm_pcrs"]
	if d.TPM {
		if _, both := fields[name]; both {
			return ErrBothKinds
		}
		name = "nitrotpm_pcrs"
	}
	registers, _ := fields[name].(map[any]any)
	if len(registers) == 0 {
		return fmt.Errorf("%w: %s is missing, empty or not a map", ErrPayload, name)
	}
	d.PCRs = make(map[int][]byte, len(registers))
	for key, item := range registers {
		index, ok := key.(uint64)
		if !ok || index >= maxPCRs {
			return fmt.Errorf("%w: a key of %s is not a number from 0 to %d", ErrPayload, name, maxPCRs-1)
		}
		value, _ := item.([]byte)
		if n := len(value); n != 32 && n != 48 && n != 64 {
			return fmt.Errorf("%w: PCR%d has %d bytes, and not 32, 48 or 64", ErrPayload, index, n)
		}
		d.PCRs[int(index)] = value
	}
	return nil
}

// readChain reads the leaf certificate and its issuers.
func (d *Document) readChain(fields map[any]any) (err error) {
	d.Certificate, err = readBytes("certificate", fields["certificate"], 1, maxCertificate)
	if err != nil {
		return err
	}
	bundle, _ := fields["cabundle"].([]any)
	if len(bundle) == 0 {
		return fmt.Errorf("%w: cabundle is missing, empty or not a list", ErrPayload)
	}
	d.Bundle = make([][]byte, len(bundle))
	for i, item := range bundle {
		d.Bundle[i], err = readBytes("a member of cabundle", item, 1, maxCertificate)
		if err != nil {
			return err
		}
	}
	return nil
}

// readOptional reads the optional fields. It treats null as an absent field: AWS's specification forbids null, but most
// genuine documents contain it.
func (d *Document) readOptional(fields map[any]any) (err error) {
	for _, f := range []struct {
		name             string
		dst              *[]byte
		minSize, maxSize int
	}{
		{"public_key", &d.PublicKey, 1, maxPublicKey},
		{"user_data", &d.UserData, 0, maxUserData},
		{"nonce", &d.Nonce, 0, maxUserData},
	} {
		item := fields[f.name]
		if item == nil {
			continue
		}
		*f.dst, err = readBytes(f.name, item, f.minSize, f.maxSize)
		if err != nil {
			return err
		}
	}
	return nil
}

// readBytes returns item if it is a byte string of minSize to maxSize bytes. The name is for the error.
func readBytes(name string, item any, minSize, maxSize int) ([]byte, error) {
	value, ok := item.([]byte)
	if !ok || len(value) < minSize || len(value) > maxSize {
		return nil, fmt.Errorf("%w: %s is not a string of %d to %d bytes", ErrPayload, name, minSize, maxSize)
	}
	return value, nil
}
