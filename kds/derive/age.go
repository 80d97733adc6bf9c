package derive

import (
	"fmt"
	"strings"

	"filippo.io/age"

	"github.com/claviger/claviger/enclave/secret"
)

// AgeRecipient converts the 32-byte public half of an age key into a standard age recipient. The recipient's String begins with
// "age1".
func AgeRecipient(public []byte) (*age.X25519Recipient, error) {
	if len(public) != 32 {
		return nil, fmt.Errorf("%w: age public key of %d bytes, want 32", ErrParams, len(public))
	}
	return age.ParseX25519Recipient(encodeBech32("age", public))
}

// AgeIdentity converts an age key, which is a 32-byte scalar, into a standard age identity. The identity's String reveals the key.
func AgeIdentity(scalar secret.Key) (*age.X25519Identity, error) {
	if scalar.Len() != 32 {
		return nil, fmt.Errorf("%w: age scalar of %d bytes, want 32", ErrParams, scalar.Len())
	}
	raw := scalar.Reveal()
	defer clear(raw)
	return age.ParseX25519Identity(strings.ToUpper(encodeBech32("age-secret-key-", raw)))
}

// bech32Charset is the alphabet of BIP 173.
const bech32Charset = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"

// encodeBech32 follows BIP 173. Like age, it has no length limit. hrp is the human-readable part, and must be in lower case. This
// function exists because age exports no constructor from raw keys.
func encodeBech32(hrp string, data []byte) string {
	groups := toFiveBitGroups(data)

	// The checksum covers the high bits of hrp, a zero, the low bits of hrp, the data, and six zeros in its own place.
	values := make([]byte, 0, 2*len(hrp)+1+len(groups)+6)
	for i := range len(hrp) {
		values = append(values, hrp[i]>>5)
	}
	values = append(values, 0)
	for i := range len(hrp) {
		values = append(values, hrp[i]&31)
	}
	values = append(values, groups...)
	values = append(values, 0, 0, 0, 0, 0, 0)
	sum := bech32Checksum(values) ^ 1 // BIP 173 prescribes this final XOR
	clear(values)

	var b strings.Builder
	b.WriteString(hrp)
	b.WriteByte('1')
	for _, g := range groups {
		b.WriteByte(bech32Charset[g])
	}
	clear(groups)
	for i := range 6 { // the checksum, as six groups of five bits, the highest first
		b.WriteByte(bech32Charset[(sum>>(5*(5-i)))&31])
	}
	return b.String()
}

// toFiveBitGroups puts the most significant bits first, and pads the last group with zero bits.
func toFiveBitGroups(data []byte) []byte {
	out := make([]byte, (len(data)*8+4)/5) // the number of bits divided by 5, rounded up
	for i := range len(data) * 8 {
		bit := (data[i/8] >> (7 - i%8)) & 1
		out[i/5] |= bit << (4 - i%5)
	}
	return out
}

// bech32Checksum is the function polymod of BIP 173.
func bech32Checksum(values []byte) uint32 {
	generator := [5]uint32{0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3}
	sum := uint32(1)
	for _, v := range values {
		top := sum >> 25
		sum = ((sum & 0x1ffffff) << 5) ^ uint32(v)
		for i, g := range generator {
			if (top>>i)&1 == 1 {
				sum ^= g
			}
		}
	}
	return sum
}
