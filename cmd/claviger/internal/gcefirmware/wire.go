package gcefirmware

import (
	"cmp"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// Protobuf field numbers, grouped by message.
const (
	// VMLaunchEndorsement
	outerSigned    = 1
	outerSignature = 2

	// VMGoldenMeasurement
	goldenTime        = 1
	goldenCertificate = 4
	goldenDigest      = 5
	goldenBundle      = 6
	goldenSNP         = 7
	goldenTDX         = 8

	// Timestamp
	timeSeconds = 1

	// VMSevSnp and VMTdx
	launchesSVN   = 1
	launchesValue = 2

	// A measurement entry of VMSevSnp or VMTdx
	launchSize     = 1
	snpMeasurement = 2
	tdxMeasurement = 3
)

// maxUnixSeconds is the last second of the year 9999.
const maxUnixSeconds = 253402300799

// endorsement is a launch endorsement that has been parsed, but not yet verified.
type endorsement struct {
	Firmware
	signed, signature   []byte
	certificate, bundle []byte
}

// message is a decoded protobuf message. Its accessors keep the first error in err, which nested messages share.
type message struct {
	numbers     map[protowire.Number][]uint64
	byteStrings map[protowire.Number][][]byte
	err         *error
}

// decodeMessage decodes the varint and length-delimited fields of a message, and stores the first error in *firstErr. It
// skips fields of other wire types, because Google may add new fields.
func decodeMessage(raw []byte, firstErr *error) message {
	m := message{
		numbers:     map[protowire.Number][]uint64{},
		byteStrings: map[protowire.Number][][]byte{},
		err:         firstErr,
	}
	for len(raw) > 0 {
		field, kind, size := protowire.ConsumeField(raw)
		if size < 0 {
			m.recordError(protowire.ParseError(size))
			break
		}
		_, _, tagSize := protowire.ConsumeTag(raw)
		switch kind {
		case protowire.VarintType:
			number, _ := protowire.ConsumeVarint(raw[tagSize:])
			m.numbers[field] = append(m.numbers[field], number)
		case protowire.BytesType:
			value, _ := protowire.ConsumeBytes(raw[tagSize:])
			m.byteStrings[field] = append(m.byteStrings[field], value)
		}
		raw = raw[size:]
	}
	return m
}

func (m message) recordError(err error) { *m.err = cmp.Or(*m.err, err) }

// singleValue returns the value of a field that may occur at most once, or the zero value if it is absent. values holds the
// field's occurrences with the expected wire type.
func singleValue[T any](m message, field protowire.Number, values []T) (value T) {
	occurrences := len(m.numbers[field]) + len(m.byteStrings[field]) // with either wire type
	if len(values) > 1 || len(values) != occurrences {
		m.recordError(fmt.Errorf("field %d is repeated, or of another type", field))
	} else if len(values) == 1 {
		value = values[0]
	}
	return value
}

func (m message) bytesValue(field protowire.Number) []byte {
	return singleValue(m, field, m.byteStrings[field])
}

func (m message) nestedMessage(field protowire.Number) message {
	return decodeMessage(m.bytesValue(field), m.err)
}

func (m message) numberValue(field protowire.Number, limit uint64) uint64 {
	number := singleValue(m, field, m.numbers[field])
	if number > limit {
		m.recordError(fmt.Errorf("field %d is above %d", field, limit))
	}
	return number
}

func (m message) hashValue(field protowire.Number) (hash [48]byte) {
	value := m.bytesValue(field)
	if len(value) != len(hash) {
		m.recordError(fmt.Errorf("a hash of %d bytes", len(value)))
	}
	copy(hash[:], value)
	return hash
}

// decodeLaunches decodes a VMSevSnp or VMTdx message. measurement is the field number of the hash in each of its entries.
func (m message) decodeLaunches(measurement protowire.Number) Launches {
	l := Launches{SVN: uint32(m.numberValue(launchesSVN, math.MaxUint32))}
	for _, raw := range m.byteStrings[launchesValue] {
		entry := decodeMessage(raw, m.err)
		l.Values = append(l.Values, Launch{
			Measurement: entry.hashValue(measurement),
			Size:        uint32(entry.numberValue(launchSize, math.MaxUint32)),
		})
	}
	// Sort by size, because the entries of a protobuf map have no defined order.
	slices.SortStableFunc(l.Values, func(a, b Launch) int { return cmp.Compare(a.Size, b.Size) })
	return l
}

func parse(raw []byte) (*endorsement, error) {
	if len(raw) > MaxSize {
		return nil, fmt.Errorf("more than %d bytes", MaxSize)
	}
	var err error // the accessors of all messages below store their first error here
	outer := decodeMessage(raw, &err)
	e := &endorsement{signed: outer.bytesValue(outerSigned), signature: outer.bytesValue(outerSignature)}
	if len(e.signed) == 0 || len(e.signature) == 0 {
		return nil, cmp.Or(err, errors.New("it has no content, or no signature"))
	}

	golden := decodeMessage(e.signed, &err)
	e.certificate = golden.bytesValue(goldenCertificate)
	e.bundle = golden.bytesValue(goldenBundle)
	e.Digest = golden.hashValue(goldenDigest)
	seconds := golden.nestedMessage(goldenTime).numberValue(timeSeconds, maxUnixSeconds)
	e.Signed = time.Unix(int64(seconds), 0).UTC()
	e.SNP = golden.nestedMessage(goldenSNP).decodeLaunches(snpMeasurement)
	e.TDX = golden.nestedMessage(goldenTDX).decodeLaunches(tdxMeasurement)
	if len(e.SNP.Values) == 0 && len(e.TDX.Values) == 0 {
		golden.recordError(errors.New("it lists no measurement"))
	}
	if err != nil {
		return nil, err
	}
	return e, nil
}

// Sign creates an endorsement for the simulator. certificate is the key's certificate and root is its issuer, both in DER.
func Sign(f *Firmware, key *rsa.PrivateKey, certificate, root []byte) ([]byte, error) {
	signed := slices.Concat(
		encodeBytesField(goldenTime, encodeNumberField(timeSeconds, uint64(f.Signed.Unix()))),
		encodeBytesField(goldenCertificate, certificate),
		encodeBytesField(goldenDigest, f.Digest[:]),
		encodeBytesField(goldenBundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root})),
		encodeBytesField(goldenSNP, f.SNP.encode(snpMeasurement)),
		encodeBytesField(goldenTDX, f.TDX.encode(tdxMeasurement)),
	)
	digest := sha256.Sum256(signed)
	signature, err := rsa.SignPSS(rand.Reader, key, crypto.SHA256, digest[:], &rsa.PSSOptions{SaltLength: rsa.PSSSaltLengthEqualsHash})
	if err != nil {
		return nil, err
	}
	return slices.Concat(encodeBytesField(outerSigned, signed), encodeBytesField(outerSignature, signature)), nil
}

func (l Launches) encode(measurement protowire.Number) []byte {
	raw := encodeNumberField(launchesSVN, uint64(l.SVN))
	for _, v := range l.Values {
		entry := slices.Concat(encodeNumberField(launchSize, uint64(v.Size)), encodeBytesField(measurement, v.Measurement[:]))
		raw = append(raw, encodeBytesField(launchesValue, entry)...)
	}
	return raw
}

func encodeBytesField(field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), value)
}

func encodeNumberField(field protowire.Number, number uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(nil, field, protowire.VarintType), number)
}
