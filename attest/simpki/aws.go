package simpki

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"math/big"
	"slices"
	"time"

	"filippo.io/keygen"
	"github.com/fxamacker/cbor/v2"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/cache"
)

// The simulated AWS signs under the same root key as the simulated Intel. All keys below the root are on P-384, as AWS's are.
// The format is that of AWS's "Nitro Enclaves Attestation Process", sections 2.2 and 3.1.

const awsRegion = "sim-east-1"

// NitroDocument describes an attestation document for the simulated AWS to sign.
type NitroDocument struct {
	TPM  bool      // for an instance's NitroTPM; otherwise for an enclave
	At   time.Time // AWS's clock; required
	PCRs map[int][]byte

	UserData, Nonce, PublicKey []byte // nil is written as null

	// The remaining fields are faults for tests.

	LeafBegin time.Time     // zero means up to 3 s before At
	LeafLife  time.Duration // zero means three hours
	// EditCertificate changes a certificate before it is signed. Depth 1 is the region's, 2 the zone's, 3 the instance's
	// and 4 the leaf.
	EditCertificate func(depth int, template *x509.Certificate)
	// EditFields changes the payload before it is signed.
	EditFields func([]NitroField) []NitroField
}

// NitroField is one member of a document's payload. The value is encoded in CBOR.
type NitroField struct {
	Name  string
	Value any
}

// InstanceID returns the machine's id as an EC2 instance.
func (m *Platform) InstanceID() string { return awsInstanceID(m.ppid[:]) }

func awsInstanceID(identity []byte) string {
	return fmt.Sprintf("i-0%.8x", sha256.Sum256(identity))
}

// QuoteNitro returns a document of the machine's NitroTPM, or of an enclave on it.
func (m *Platform) QuoteNitro(d NitroDocument) ([]byte, error) {
	return m.pki.aws.signDocument(m.InstanceID(), d)
}

// aws is the simulated AWS of a PKI.
type aws struct {
	pki    *PKI
	issued *cache.Cache[authority] // by name and period
}

// timeCollateral returns AWS's form of collateral: a signed document that proves that the given time has been reached.
func (a *aws) timeCollateral(at time.Time) (*attest.Collateral, error) {
	raw, err := a.signDocument(awsInstanceID(nil), NitroDocument{TPM: true, At: at, PCRs: map[int][]byte{0: make([]byte, sha512.Size384)}})
	if err != nil {
		return nil, err
	}
	return attest.NitroCollateral(raw)
}

func (a *aws) signDocument(instance string, d NitroDocument) ([]byte, error) {
	if d.At.UnixMilli() <= 0 {
		return nil, fmt.Errorf("%w: an AWS attestation document needs a time after 1970", ErrTime)
	}
	module := instance + "-enc0123456789abcdef"
	pcrField := "pcrs"
	if d.TPM {
		module = instance + "-tpm0000000000000000"
		pcrField = "nitrotpm_pcrs"
	}
	bundle, leaf, err := a.issueChain(instance, module, d)
	if err != nil {
		return nil, err
	}

	fields := []NitroField{
		{"module_id", module},
		{"digest", "SHA384"},
		{"timestamp", d.At.UnixMilli()},
		{pcrField, d.PCRs},
		{"certificate", leaf.cert.Raw},
		{"cabundle", bundle},
		{"public_key", d.PublicKey},
		{"user_data", d.UserData},
		{"nonce", d.Nonce},
	}
	if d.EditFields != nil {
		fields = d.EditFields(fields)
	}
	payload, err := encodeFields(fields, d.TPM)
	if err != nil {
		return nil, err
	}
	return signCOSE(leaf.key, payload)
}

// encodeFields encodes a CBOR map with the fields in the given order. If indefinite is true, the map has no declared
// length, which is how NitroTPM writes it.
func encodeFields(fields []NitroField, indefinite bool) ([]byte, error) {
	encoder, err := cbor.CoreDetEncOptions().EncMode()
	if err != nil {
		return nil, err
	}
	var members []byte
	for _, f := range fields {
		pair, err := encoder.Marshal([]any{f.Name, f.Value})
		if err != nil {
			return nil, err
		}
		members = append(members, pair[1:]...) // without the array's head
	}

	const (
		mapHead        = 0xa0 // plus the number of members, up to maxShortLength
		maxShortLength = 23
		indefiniteMap  = 0xbf
		breakCode      = 0xff
	)
	if indefinite || len(fields) > maxShortLength {
		return slices.Concat([]byte{indefiniteMap}, members, []byte{breakCode}), nil
	}
	return append([]byte{mapHead + byte(len(fields))}, members...), nil
}

// signCOSE returns an untagged COSE_Sign1 structure with ES384 (RFC 9052, sections 4.2 and 4.4).
func signCOSE(key *ecdsa.PrivateKey, payload []byte) ([]byte, error) {
	protected, err := cbor.Marshal(map[int]int{1: -35}) // alg: ES384
	if err != nil {
		return nil, err
	}
	signed, err := cbor.Marshal([]any{"Signature1", protected, []byte{}, payload})
	if err != nil {
		return nil, err
	}
	digest := sha512.Sum384(signed)
	der, err := key.Sign(nil, digest[:], crypto.SHA384)
	if err != nil {
		return nil, err
	}
	var rs struct{ R, S *big.Int }
	if _, err := asn1.Unmarshal(der, &rs); err != nil {
		return nil, err
	}
	signature := append(rs.R.FillBytes(make([]byte, 48)), rs.S.FillBytes(make([]byte, 48))...)
	return cbor.Marshal([]any{protected, map[int]int{}, payload, signature})
}

// issueChain returns a document's certificates: the CAs in DER from the root down, and the leaf with its key. Their
// lifetimes and path lengths are those of genuine documents.
func (a *aws) issueChain(instance, module string, d NitroDocument) (bundle [][]byte, current authority, err error) {
	const domain = "." + awsRegion + ".aws.nitro-enclaves"
	begin := d.LeafBegin
	if begin.IsZero() {
		begin = d.At.Truncate(3 * time.Second)
	}
	// From the root down, each with its name, the start of its validity, its lifetime and its path length.
	templates := []*x509.Certificate{
		awsTemplate("aws.nitro-enclaves", a.pki.created.Add(-backdate), rootLife, 3),
		awsTemplate("regional"+domain, d.At.Truncate(5*day).Add(-day), 20*day, 2),
		awsTemplate("zonal"+domain, d.At.Truncate(day).Add(-day), 6*day, 1),
		awsTemplate(instance+domain, d.At.Truncate(day/2).Add(-time.Hour), day, 0),
		awsTemplate(module+"."+awsRegion+".aws", begin, cmp.Or(d.LeafLife, 3*time.Hour), notCA),
	}
	// Each certificate is signed by the previous one, which is in current. So current ends as the leaf.
	for depth, template := range templates {
		if depth > 0 {
			bundle = append(bundle, current.cert.Raw)
		}
		edited := depth > 0 && d.EditCertificate != nil
		if edited {
			d.EditCertificate(depth, template)
		}
		useCache := !edited
		current, err = a.issueCertificate(current, template, useCache)
		if err != nil {
			return nil, authority{}, err
		}
	}
	return bundle, current, nil
}

func awsTemplate(name string, begin time.Time, life time.Duration, pathLength int) *x509.Certificate {
	t := &x509.Certificate{
		Subject:               pkix.Name{CommonName: name, Organization: []string{"Claviger Simulation"}, OrganizationalUnit: []string{"AWS"}},
		NotBefore:             begin.UTC(),
		NotAfter:              begin.Add(life).UTC(),
		SignatureAlgorithm:    x509.ECDSAWithSHA384,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageContentCommitment,
	}
	if pathLength != notCA {
		t.IsCA = true
		t.MaxPathLen = pathLength
		t.MaxPathLenZero = pathLength == 0
		t.KeyUsage = x509.KeyUsageCertSign
	}
	return t
}

// issueCertificate signs template for a key that is derived from its name and validity period. If the issuer is the zero
// value, it creates the self-signed root, whose key id is the whole public key; see amdRoot.
func (a *aws) issueCertificate(issuer authority, template *x509.Certificate, useCache bool) (subject authority, err error) {
	id := fmt.Sprint(template.Subject.CommonName, " ", template.NotBefore.Unix(), " ", template.NotAfter.Unix())
	cacheKey := cache.Content{[]byte(id)} // has two parts; the second is the issuer's certificate, if there is one
	if issuer.cert != nil {
		cacheKey[1] = issuer.cert.Raw
	}
	if known, ok := a.issued.Get(cacheKey); ok && useCache {
		return known, nil
	}

	secret, err := a.pki.deriveBytes(48, "aws", id)
	if err != nil {
		return authority{}, err
	}
	if issuer.cert == nil {
		subject.key = a.pki.root.key
		issuer = authority{key: subject.key, cert: template}
		template.SubjectKeyId, err = subject.key.PublicKey.Bytes()
	} else {
		subject.key, err = keygen.ECDSA(elliptic.P384(), secret)
	}
	if err != nil {
		return authority{}, err
	}

	serial := sha256.Sum256(secret)
	template.SerialNumber = new(big.Int).SetBytes(serial[:16])
	subject.cert, err = signCertificate(&issuer, template, &subject.key.PublicKey)
	if err != nil {
		return subject, err
	}
	if useCache {
		a.issued.Put(cacheKey, subject)
	}
	return subject, nil
}
