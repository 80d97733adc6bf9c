package attest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tcb"
)

// Config configures a Verifier. The zero Config is refused: a verifier must be told what to trust.
type Config struct {
	// Root is the root of trust: IntelRoot, or a SimulatedRoot in tests and simulators.
	Root Root
	// ReserializedCollateralUnsafe also accepts TCB info and QE identities that a caching service has decoded and encoded
	// again, with different white space, escapes or order of keys, or with extra keys in the envelope. The verifier
	// rewrites such a document in Intel's form, and Intel's signature must verify over that form. So it still trusts
	// nothing that Intel did not sign.
	//
	// By default such documents are refused: their bytes are not those that were signed, and accepting them would hide
	// the faults of a service that changes bytes. Where possible, fix the service instead.
	ReserializedCollateralUnsafe bool
	// Caches sets the capacity of the verifier's caches. Its zero value selects the defaults.
	Caches Caches
}

// Verifier verifies evidence under one root of trust. It is safe for concurrent use. It caches what it has verified, so
// use one Verifier for many quotes.
type Verifier struct {
	root               Root
	acceptReserialized bool       // Config.ReserializedCollateralUnsafe; it never changes, so it holds for all cached sets
	store              *pck.Store // certificates that the root key signed
	amd                *snp.Verifier
	aws                *nitro.Verifier
	caches             verifierCaches
}

// NewVerifier returns a verifier, or ErrConfig when the root has no usable P-256 key.
func NewVerifier(config Config) (*Verifier, error) {
	if !config.Root.hasUsableKey() {
		return nil, fmt.Errorf("%w: set Config.Root to IntelRoot() or a simulated root", ErrConfig)
	}
	root := config.Root
	root.Key = new(*root.Key) // do not keep the caller's pointer

	amd, err := snp.NewVerifier(amdRoots(root), snp.Caches{Leaves: config.Caches.Chains, Reports: config.Caches.Quotes})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	aws, err := nitro.NewVerifier(nitroRoot(root), nitro.Caches{Certificates: config.Caches.Chains, Documents: config.Caches.Quotes})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return &Verifier{
		root:               root,
		acceptReserialized: config.ReserializedCollateralUnsafe,
		store:              pck.NewStore(root.Key),
		amd:                amd,
		aws:                aws,
		caches:             config.Caches.newCaches(),
	}, nil
}

// Root returns the root of trust.
func (v *Verifier) Root() Root {
	root := v.root
	if root.Key != nil {
		root.Key = new(*root.Key) // do not hand out the verifier's own pointer
	}
	return root
}

// Option changes one call of Verify.
type Option func(*options)

type options struct {
	grace       time.Duration
	bulletinsAt time.Time
}

func applyOptions(opts []Option) (o options) {
	for _, opt := range opts {
		if opt != nil {
			opt(&o)
		}
	}
	return o
}

// WithGrace accepts TCB info, QE identity and revocation lists for the duration d after their next update was due. It
// never extends certificates, and a negative d counts as zero. The claims still report the original expiry.
func WithGrace(d time.Duration) Option {
	return func(o *options) { o.grace = max(d, 0) }
}

// WithAMDBulletinsAt evaluates AMD's firmware against the security bulletins that will be enforced at a later time; see
// [snp.Deadlines]. A time before that of the verification has no effect.
func WithAMDBulletinsAt(at time.Time) Option {
	return func(o *options) { o.bulletinsAt = at }
}

// Verify verifies the quote with the collateral at the time now. It is the only source of a Verified that holds claims.
//
// The steps run in this order, each named as the Stage of an *Error: chain, revocation, collateral, qe, signature, tcb. A
// genuine quote with a bad TCB status is not an error. The status is a claim, and a policy decides about it.
//
// An AWS attestation document needs no collateral, so c may be nil. The document expires within three hours, and
// WithGrace does not extend that.
func (v *Verifier) Verify(q *Quote, c *Collateral, now time.Time, opts ...Option) (*Verified, error) {
	if err := v.checkInput(q, c, now); err != nil {
		return nil, err
	}
	o := applyOptions(opts)
	switch {
	case q.amd != nil:
		return v.verifySNP(q, c, now, o)
	case q.azure != nil:
		return v.verifyAzure(q, c, now, opts, o)
	case q.nitro != nil:
		return v.verifyNitro(q, c, now)
	}

	p := q.dcapParts()
	// 1. chain: the PCK certificate must be genuine, so that its key and its SVNs can be trusted.
	chain, err := v.verifyChain(p.CertData, now)
	if err != nil {
		return nil, err
	}
	// 2. revocation and 3. collateral: Intel's current statements about the platform must be genuine and valid.
	set, err := v.verifyCollateral(c, chain, now, o.grace)
	if err != nil {
		return nil, err
	}
	if err := set.checkMatchesQuote(q, chain); err != nil {
		return nil, refuse(StageCollateral, "fetch collateral for this quote's TEE and FMSPC", err)
	}
	// 4. qe: the PCK key must have signed the report of a genuine quoting enclave, which binds the attestation key.
	qe, err := v.verifyQE(&p, chain, set.identity)
	if err != nil {
		return nil, refuse(StageQE, "discard the quote: its quoting enclave is not genuine", err)
	}
	// 5. signature: the attestation key must have signed the enclave's report.
	if err := v.verifyReport(q, &p, qe); err != nil {
		return nil, refuse(StageSignature, "discard the quote: it was changed or forged", err)
	}
	// 6. tcb: determine the platform's TCB status.
	result, err := tcb.Evaluate(set.info, set.identity, platformTCB(q, chain, qe.report.ISVSVN))
	if err != nil {
		return nil, refuse(StageTCB, "discard the quote: its TDX module is not genuine", err)
	}
	return &Verified{claims: v.buildClaims(q, chain, set, result)}, nil
}

// VerifyChain verifies only the certificate chain inside the evidence. Success shows that the platform which the quote
// names exists under the root of trust. It proves nothing about the quote itself, and does not check revocation.
//
// Use it before doing work for a platform whose collateral is not available yet, such as fetching that collateral, so
// that invented platforms cause no such work.
//
// In an AWS attestation document the instance is named in the signed payload and not in the chain, so VerifyChain
// verifies the document's signature too.
func (v *Verifier) VerifyChain(q *Quote, now time.Time) error {
	_, err := v.verifyEndorsement(q, now)
	return err
}

// VerifyPlatform is like VerifyChain, and also returns the results of PlatformOf and Revocable. It parses a PCK chain
// only once for all three.
func (v *Verifier) VerifyPlatform(q *Quote, now time.Time) (p Platform, revocable [32]byte, err error) {
	chain, err := v.verifyEndorsement(q, now)
	if err != nil {
		return Platform{}, [32]byte{}, err
	}
	if chain != nil {
		return platformFromChain(chain), revocationID(chain), nil
	}
	p, err = PlatformOf(q)
	if err != nil {
		return Platform{}, [32]byte{}, err
	}
	revocable, err = Revocable(q)
	return p, revocable, err
}

// verifyEndorsement verifies the vendor's certificates inside the evidence. For an Intel platform it returns the PCK
// chain. For AMD and AWS it returns a nil chain, also on success.
func (v *Verifier) verifyEndorsement(q *Quote, now time.Time) (*pck.Chain, error) {
	if err := v.checkQuote(q, now); err != nil {
		return nil, err
	}
	switch {
	case q.nitro != nil:
		_, err := v.verifyNitro(q, nil, now)
		return nil, err
	case q.amd != nil:
		return nil, v.verifyAMDChain(q.amd.report, q.amd.endorsement, now)
	case q.azure != nil && q.azure.td == nil: // a VM on Azure with SEV-SNP
		return nil, v.verifyAMDChain(q.azure.report.SNP, q.azure.snp, now)
	case q.azure != nil: // a VM on Azure with TDX: continue with the TD's quote
		q = q.azure.td
	}
	return v.verifyChain(q.dcapParts().CertData, now)
}

// checkInput checks that the arguments of Verify are present and well formed.
func (v *Verifier) checkInput(q *Quote, c *Collateral, now time.Time) error {
	if err := v.checkQuote(q, now); err != nil {
		return err
	}
	if q.nitro != nil {
		return nil // collateral is optional here, and verifyNitro checks it
	}
	if c == nil {
		return refuse(StageParse, "pass a parsed quote, collateral and the time", ErrInput)
	}
	if err := c.checkParts(); err != nil {
		return refuse(StageParse, "fetch the collateral again", fmt.Errorf("%w: %w", ErrBundle, err))
	}
	if c.isAWS() {
		return refuse(StageCollateral, "fetch the collateral for this machine",
			fmt.Errorf("%w: it is an AWS attestation document", ErrMismatch))
	}
	return nil
}

// checkQuote checks that the verifier is initialised, that a time is given, and that q is evidence of a supported kind.
func (v *Verifier) checkQuote(q *Quote, now time.Time) error {
	if v == nil || v.store == nil {
		return refuse(StageParse, "make the verifier with NewVerifier", ErrConfig)
	}
	if !q.isParsed() || now.IsZero() {
		return refuse(StageParse, "pass a parsed quote, collateral and the time", ErrInput)
	}
	if q.tdx != nil && q.tdx.Body15Ex != nil {
		// This body describes the platforms that the TD was migrated from. Intel has published no rules for evaluating
		// their TCBs.
		return refuse(StageParse, "ask the TD for a quote of version 4, or of version 5 with body type 2 or 3",
			fmt.Errorf("%w: there are no rules for evaluating body type %d", ErrUnsupported, q.tdx.BodyType))
	}
	return nil
}

// verifyChain verifies the PCK chain inside the quote.
func (v *Verifier) verifyChain(certData []byte, now time.Time) (*pck.Chain, error) {
	const hint = "the quote must carry the PCK chain of a platform under the configured root, valid at the given time"
	chain, ok := v.caches.chains.Get(cacheKey{certData})
	if !ok {
		var err error
		chain, err = v.store.Chain(certData)
		if err != nil {
			return nil, refuseByCause(StageChain, hint, err)
		}
		v.caches.chains.Put(cacheKey{certData}, chain)
	}
	if err := chain.CheckValidity(now); err != nil {
		return nil, refuseByCause(StageChain, hint, err)
	}
	return chain, nil
}

// verifyCollateral verifies the five parts of Intel's collateral, and that neither the PCK chain nor the collateral's
// signer is revoked. A cache hit saves the decoding and the signature checks. Times and revocation are checked on every
// call.
func (v *Verifier) verifyCollateral(c *Collateral, chain *pck.Chain, now time.Time, grace time.Duration) (*collateralSet, error) {
	const hint = "fetch both revocation lists again"
	set, err := v.lookUpOrParseLists(c)
	if err != nil {
		return nil, refuseByCause(StageRevocation, hint, err)
	}
	err = chain.CheckRevocation(set.rootCRL, set.pckCRL, now, grace)
	v.cacheVerifiedLists(c, set) // even if the check failed: the fault may lie with the chain, and not with the lists
	if err != nil {
		return nil, refuseByCause(StageRevocation, hint, err)
	}
	set, err = v.verifyDocuments(c, set, now, grace)
	if err != nil {
		return nil, refuseByCause(StageCollateral, "fetch the collateral again, and keep the bytes as they were served", err)
	}
	return set, nil
}

// checkMatchesQuote returns ErrMismatch unless the documents are for the quote's TEE and platform.
func (s *collateralSet) checkMatchesQuote(q *Quote, chain *pck.Chain) error {
	want := tcb.SGX
	if q.TEE() == TDX {
		want = tcb.TDX
	}
	ext := chain.Extensions()
	switch {
	case s.info.ID != want: // verifyDocumentSignatures has checked that the QE identity is for the same TEE
		return fmt.Errorf("%w: TCB info is for %s, the quote is from %s", ErrMismatch, s.info.ID, want)
	case s.info.FMSPC != ext.FMSPC:
		return fmt.Errorf("%w: TCB info is for FMSPC %x, the platform has %x", ErrMismatch, s.info.FMSPC, ext.FMSPC)
	case s.info.PCEID != ext.PCEID:
		return fmt.Errorf("%w: TCB info is for PCE %x, the platform has %x", ErrMismatch, s.info.PCEID, ext.PCEID)
	}
	return nil
}

// verifiedQE is the verified part of a quote that all quotes of a platform share: the quoting enclave's report, which the
// PCK key signed, and the attestation key that this report binds.
type verifiedQE struct {
	report tcb.EnclaveReport
	key    *ecdsa.PublicKey // nil if the quote's attestation key is not a point on P-256
}

// verifyQE verifies that the PCK key signed the QE report, that the report binds the attestation key, and that the
// report is of the enclave that the identity describes.
func (v *Verifier) verifyQE(p *dcapParts, chain *pck.Chain, identity *tcb.Identity) (*verifiedQE, error) {
	key := cacheKey{chain.KeyBytes(), p.QEReport[:], p.QEReportSignature[:], p.AttestationKey[:], p.QEAuthData}
	qe, ok := v.caches.qe.Get(key)
	if !ok {
		var err error
		qe, err = verifyQEReport(p, chain.Key())
		if err != nil {
			return nil, err
		}
		v.caches.qe.Put(key, qe)
	}
	if err := identity.Check(qe.report); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrQEMismatch, err)
	}
	return qe, nil
}

// verifyQEReport makes the checks of verifyQE that do not depend on collateral, so its result can be cached.
func verifyQEReport(p *dcapParts, pckKey *ecdsa.PublicKey) (*verifiedQE, error) {
	if !verifyP256(pckKey, p.QEReport[:], &p.QEReportSignature) {
		return nil, fmt.Errorf("%w: QE report, by the PCK key", ErrSignature)
	}
	report, err := sgx.ParseReport(p.QEReport[:])
	if err != nil {
		return nil, err
	}

	// The QE's report data is the hash below, followed by 32 zero bytes. Only the hash binds the key, and like Intel's
	// library this function compares only the hash.
	h := sha256.New()
	h.Write(p.AttestationKey[:])
	h.Write(p.QEAuthData)
	if [32]byte(h.Sum(nil)) != [32]byte(report.ReportData[:32]) {
		return nil, fmt.Errorf("%w: its report data does not vouch for the attestation key", ErrQEMismatch)
	}

	qe := &verifiedQE{report: enclaveReport(report)}
	point := append([]byte{4}, p.AttestationKey[:]...) // the prefix 4 marks an uncompressed point
	if key, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), point); err == nil {
		qe.key = key
	}
	return qe, nil
}

func enclaveReport(r *sgx.Report) tcb.EnclaveReport {
	e := tcb.EnclaveReport{Attributes: r.Attributes, MRSigner: r.MRSigner, ISVProdID: r.ISVProdID, ISVSVN: r.ISVSVN}
	binary.LittleEndian.PutUint32(e.MiscSelect[:], r.MiscSelect)
	return e
}

// verifyReport verifies that the attestation key signed the quote's header and body.
func (v *Verifier) verifyReport(q *Quote, p *dcapParts, qe *verifiedQE) error {
	if qe.key == nil {
		return fmt.Errorf("%w: the attestation key is not a point on P-256", ErrSignature)
	}
	var buffer [maxSignedSize]byte
	signed := q.appendSigned(buffer[:0])
	key := cacheKey{signed, p.Signature[:], p.AttestationKey[:]}
	if _, ok := v.caches.quotes.Get(key); ok {
		return nil
	}
	if !verifyP256(qe.key, signed, &p.Signature) {
		return fmt.Errorf("%w: report, by the attestation key", ErrSignature)
	}
	v.caches.quotes.Put(key, struct{}{})
	return nil
}

// verifyP256 verifies r ‖ s over the SHA-256 of signed.
func verifyP256(key *ecdsa.PublicKey, signed []byte, signature *[64]byte) bool {
	digest := sha256.Sum256(signed)
	var buffer [maxASN1Size]byte
	return ecdsa.VerifyASN1(key, digest[:], appendASN1(buffer[:0], signature))
}

// maxASN1Size is the size of the largest encoding by appendASN1. The sequence and its two integers each have 2 bytes for
// tag and length, and an integer has at most 33 bytes: a leading zero and 32 bytes of value.
const maxASN1Size = 2 + 2*(2+33)

// appendASN1 appends a signature as SEQUENCE { r INTEGER, s INTEGER } in DER, which is the form that crypto/ecdsa
// accepts. It cannot fail, because every r and s has such an encoding.
func appendASN1(b []byte, signature *[64]byte) []byte {
	const (
		tagInteger  = 0x02
		tagSequence = 0x30
	)
	start := len(b)
	b = append(b, tagSequence, 0) // the length is filled in below
	for _, n := range [][]byte{signature[:32], signature[32:]} {
		for len(n) > 1 && n[0] == 0 {
			n = n[1:]
		}
		size := len(n)
		if n[0]&0x80 != 0 {
			b = append(b, tagInteger, byte(size+1), 0) // a leading zero keeps the integer positive
		} else {
			b = append(b, tagInteger, byte(size))
		}
		b = append(b, n...)
	}
	const headerSize = 2 // the sequence's tag and length
	b[start+1] = byte(len(b) - start - headerSize)
	return b
}

// platformTCB collects the versions that tcb.Evaluate compares with the collateral.
func platformTCB(q *Quote, chain *pck.Chain, qeSVN uint16) tcb.Platform {
	ext := chain.Extensions()
	p := tcb.Platform{Components: ext.Components, PCESVN: ext.PCESVN, QEISVSVN: qeSVN}
	if q.tdx != nil {
		b := &q.tdx.Body
		p.TD = &tcb.TD{TEETCBSVN: b.TEETCBSVN, MRSignerSEAM: b.MRSignerSEAM, SEAMAttributes: b.SEAMAttributes}
		if q.tdx.Body15 != nil {
			p.TD.TEETCBSVN2 = &q.tdx.Body15.TEETCBSVN2
		}
	}
	return p
}

// PlatformOf returns what the quote's PCK certificate says about the platform. It is NOT verified: use it to choose which
// collateral to fetch, and for nothing else.
func PlatformOf(q *Quote) (Platform, error) {
	if !q.isParsed() {
		return Platform{}, refuse(StageParse, "pass a parsed quote", ErrInput)
	}
	switch {
	case q.nitro != nil:
		return Platform{InstanceID: q.nitro.InstanceID()}, nil
	case q.amd != nil:
		return amdPlatform(q.amd.endorsement)
	case q.azure != nil && q.azure.td == nil: // a VM on Azure with SEV-SNP
		return amdPlatform(q.azure.snp)
	case q.azure != nil: // a VM on Azure with TDX: continue with the TD's quote
		q = q.azure.td
	}
	chain, err := pck.ParseChain(q.dcapParts().CertData)
	if err != nil {
		return Platform{}, refuse(StageChain, "the quote must carry its PCK certificate chain", err)
	}
	return platformFromChain(chain), nil
}

func platformFromChain(chain *pck.Chain) Platform {
	e := chain.Extensions()
	return Platform{FMSPC: e.FMSPC, PCEID: e.PCEID, CPUSVN: e.CPUSVN, PCESVN: e.PCESVN, PPID: e.PPID, CA: string(chain.CA())}
}
