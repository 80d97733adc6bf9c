package tcb

import (
	"bytes"
	"crypto/ecdsa"
	"fmt"
	"slices"
)

// VerifyInfoReserialized is like VerifyInfo, but also accepts an envelope that an intermediary has decoded and encoded
// again. Such an envelope may have different white space, escapes or order of keys, or extra keys beside the document.
//
// The function rewrites the document in Intel's form, and the signature must verify over that form. It then decodes those
// signed bytes and not the received ones, so nothing can be read that Intel did not sign. It is still weaker than
// VerifyInfo: more code runs on unauthenticated bytes, one document has many encodings, and an intermediary that
// rewrites documents goes unnoticed.
func VerifyInfoReserialized(envelope []byte, signer *ecdsa.PublicKey) (*Info, error) {
	d := decoders.Get().(*decoder)
	defer d.release()
	v, err := d.verifyReserialized(envelope, "tcbInfo", signer)
	if err != nil {
		return nil, err
	}
	return parseInfo(v)
}

// VerifyIdentityReserialized is like VerifyInfoReserialized, but for a QE identity.
func VerifyIdentityReserialized(envelope []byte, signer *ecdsa.PublicKey) (*Identity, error) {
	d := decoders.Get().(*decoder)
	defer d.release()
	v, err := d.verifyReserialized(envelope, "enclaveIdentity", signer)
	if err != nil {
		return nil, err
	}
	return parseIdentity(v)
}

// verifyReserialized finds the encoding of the inner object that signer signed, and decodes that encoding.
func (d *decoder) verifyReserialized(envelope []byte, name string, signer *ecdsa.PublicKey) (jsonValue, error) {
	inner, signature, err := d.splitEnvelope(envelope, name)
	if err != nil {
		return jsonValue{}, err
	}
	// Try the most likely encodings first: as received, then without white space, then also in Intel's order of keys.
	for _, encode := range []func() []byte{
		func() []byte { return bytes.Clone(inner.text) },
		func() []byte { return inner.appendCompact(nil, receivedKeyOrder) },
		func() []byte { return inner.appendCompact(nil, intelKeyOrder) },
	} {
		if encoded := encode(); isSignedBy(signer, encoded, &signature) {
			return d.decode(encoded)
		}
	}
	return jsonValue{}, fmt.Errorf("%w: %s, as received or reserialized", ErrSignature, name)
}

// intelKeyOrders lists the keys of each kind of object in Intel's documents, in the order in which Intel writes them. An
// object is sorted by the first list that contains all of its keys. The list for the enclave identity also contains all
// keys of a TDX module, in a different order, so the list for the TDX module must come first.
var intelKeyOrders = [][]string{
	// TCB info
	{
		"id", "version", "issueDate", "nextUpdate", "fmspc", "pceId", "tcbType", "tcbEvaluationDataNumber",
		"tdxModule", "tdxModuleIdentities", "tcbLevels",
	},
	// TDX module
	{"id", "mrsigner", "attributes", "attributesMask", "tcbLevels"},
	// enclave identity
	{
		"id", "version", "issueDate", "nextUpdate", "tcbEvaluationDataNumber", "miscselect", "miscselectMask",
		"attributes", "attributesMask", "mrsigner", "isvprodid", "tcbLevels",
	},
	// TCB level
	{"tcb", "tcbDate", "tcbStatus", "advisoryIDs"},
	// a level's TCB, in versions 3 and 2
	{"sgxtcbcomponents", "pcesvn", "tdxtcbcomponents"},
	version2KeyOrder(),
	// TCB component
	{"svn", "category", "type"},
}

// version2KeyOrder returns the keys of a level's TCB in documents of version 2.
func version2KeyOrder() (keys []string) {
	for i := range 16 {
		keys = append(keys, fmt.Sprintf("sgxtcbcomp%02dsvn", i+1))
	}
	return append(keys, "pcesvn")
}

// The values of appendCompact's argument "ordered".
const (
	receivedKeyOrder = false
	intelKeyOrder    = true
)

// appendCompact appends v as JSON without white space and without unnecessary escapes. If ordered is true, it sorts the
// keys of each object that it recognises into Intel's order.
func (v *jsonValue) appendCompact(b []byte, ordered bool) []byte {
	switch v.kind {
	case kindObject:
		members := v.members
		if ordered {
			members = sortInIntelOrder(members)
		}
		b = append(b, '{')
		for i := range members {
			if i > 0 {
				b = append(b, ',')
			}
			b = appendString(b, members[i].key)
			b = append(b, ':')
			b = members[i].appendCompact(b, ordered)
		}
		return append(b, '}')
	case kindArray:
		b = append(b, '[')
		for i := range v.members {
			if i > 0 {
				b = append(b, ',')
			}
			b = v.members[i].appendCompact(b, ordered)
		}
		return append(b, ']')
	case kindString:
		return appendString(b, v.text)
	}
	return append(b, v.text...) // numbers and literals stay as they were written
}

// sortInIntelOrder returns the members of an object, sorted by the first list in intelKeyOrders that contains all their
// keys. If no list does, it returns the members unchanged.
func sortInIntelOrder(members []jsonValue) []jsonValue {
	for _, order := range intelKeyOrders {
		rank := func(m jsonValue) int { return slices.Index(order, string(m.key)) }
		hasUnlistedKey := slices.ContainsFunc(members, func(m jsonValue) bool { return rank(m) < 0 })
		if !hasUnlistedKey {
			members = slices.Clone(members)
			slices.SortFunc(members, func(a, b jsonValue) int { return rank(a) - rank(b) })
			return members
		}
	}
	return members
}

// appendString writes a JSON string in its shortest form.
func appendString(b, text []byte) []byte {
	b = append(b, '"')
	for _, c := range text {
		switch {
		case c == '"' || c == '\\':
			b = append(b, '\\', c)
		case c < 0x20:
			b = fmt.Appendf(b, `\u%04x`, c)
		default:
			b = append(b, c)
		}
	}
	return append(b, '"')
}
