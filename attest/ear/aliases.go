package ear

import (
	"github.com/claviger/claviger/attest"
	core "github.com/claviger/claviger/internal/core/ear"
)

// These names are defined in internal/core/ear, so that the key node can use them without the rest of this package.

// Labels of the one submodule of a result. Evidence that was not verified has no kind that could be believed.
const (
	LabelSGX        = core.LabelSGX
	LabelTDX        = core.LabelTDX
	LabelSNP        = core.LabelSNP
	LabelAzureSNP   = core.LabelAzureSNP
	LabelAzureTDX   = core.LabelAzureTDX
	LabelUnverified = core.LabelUnverified
)

// Failure is one clause of a policy that the evidence did not meet. The JSON names are those of the service's API.
type Failure = core.Failure

// Policy is what an appraisal policy said about genuine evidence. The zero Policy is that of nobody: the result can
// then warn and contraindicate, but not affirm.
type Policy = core.Policy

// Refusal says why evidence was refused, in the words of the verdict that goes with the result.
type Refusal = core.Refusal

// Appraisal is the result for one piece of evidence, before it is signed or after it was verified.
type Appraisal = core.Appraisal

// Verdict is the claim ClaimVerdict: the service's answer beside AR4SI's numbers.
type Verdict = core.Verdict

// Appraise maps the claims of genuine evidence and the word of a policy to a result. The claims must come from
// attest.Verified: others are ErrInput.
func Appraise(c attest.Claims, p Policy) (Appraisal, error) { return core.Appraise(c, p) }

// Reject is the result for evidence that is not genuine, or could not be judged: stage says at which of attest's
// stages it failed.
func Reject(stage attest.Stage) Appraisal { return core.Reject(stage) }

// Value is one trustworthiness claim of AR4SI: a number whose range gives its tier (draft-ietf-rats-ar4si-10, section
// 2.3.2). Zero is the same as no claim.
type Value = core.Value

// The values that this verifier asserts, with the meaning that AR4SI gives them (section 2.3.4). The names say for
// which claim a value is meant where that matters.
const (
	NoClaim                = core.NoClaim
	UnknownElements        = core.UnknownElements // the evidence contains elements that inhibit evaluation
	CryptoFailed           = core.CryptoFailed
	Genuine                = core.Genuine                // hardware
	KnownVulnerabilities   = core.KnownVulnerabilities   // hardware, configuration
	HardwareRefused        = core.HardwareRefused        // hardware is recognised and contraindicated
	HardwareUnknown        = core.HardwareUnknown        // hardware or firmware is not recognised, but should be
	NoKnownVulnerabilities = core.NoKnownVulnerabilities // configuration
	ElementsUnavailable    = core.ElementsUnavailable    // configuration: security-relevant elements cannot be judged
	Unsupportable          = core.Unsupportable          // configuration: exposes unacceptable vulnerabilities
	ApprovedAtBoot         = core.ApprovedAtBoot         // executables: only approved ones were loaded while booting
	Unrecognized           = core.Unrecognized           // executables: some are not recognised
	Contraindicating       = core.Contraindicating       // executables: some are contraindicated
	Opaque                 = core.Opaque                 // runtime-opaque: encrypted, inside a TEE
	Visible                = core.Visible                // runtime-opaque: memory is visible in the host
	// UnderSimulatedRoot takes the place of every affirming value when the root of trust is simulated. It lies in the
	// range AR4SI leaves for non-standard reasons to affirm: who compares with a standard value is not fooled.
	UnderSimulatedRoot = core.UnderSimulatedRoot
)

// Status is a trustworthiness tier. The zero Status is None, which affirms nothing.
type Status = core.Status

// The tiers, with AR4SI's numbers. JSON has their names.
const (
	None            = core.None
	Affirming       = core.Affirming
	Warning         = core.Warning
	Contraindicated = core.Contraindicated
)

// Vector is the trustworthiness vector: one value for each of AR4SI's claims. This verifier asserts configuration,
// executables, hardware and runtime-opaque; the others are for reading results of other verifiers.
type Vector = core.Vector

// Errors of this package, matched with errors.Is. A value beside an error is never usable.
var (
	// ErrInput says that an argument is missing or outside what this package can express: no key, no time, a nonce of
	// the wrong length, claims that no verification produced.
	ErrInput = core.ErrInput
	// ErrTooLarge says that a token or key set exceeds its limit; nothing of it was read.
	ErrTooLarge = core.ErrTooLarge
	// ErrMalformed says that a token or key set is not of the form this package accepts.
	ErrMalformed = core.ErrMalformed
	// ErrAlgorithm says that a token names another algorithm than EdDSA and Ed25519, "none" included.
	ErrAlgorithm = core.ErrAlgorithm
	// ErrType says that a token's header is not exactly that of an EAR: another type, or more parameters.
	ErrType = core.ErrType
	// ErrKey says that a token names a key that is not among the trusted ones.
	ErrKey = core.ErrKey
	// ErrSignature says that the signature does not verify under the key the token names.
	ErrSignature = core.ErrSignature
	// ErrExpired says that the time of the token is over.
	ErrExpired = core.ErrExpired
	// ErrNotYetValid says that the token was issued later than the given time, by more than Leeway.
	ErrNotYetValid = core.ErrNotYetValid
	// ErrNonce says that the token does not answer the expected nonce.
	ErrNonce = core.ErrNonce
	// ErrInconsistent says that the parts of a result contradict each other, such as a status better than its vector.
	ErrInconsistent = core.ErrInconsistent
)

// Evidence is what the verifier says genuine evidence proved: the part of attest.Claims that relying parties decide by.
// The whole is in Appraisal.Claims.
type Evidence = core.Evidence

// SNPEvidence identifies an SEV-SNP guest. Whether the measurement covers its kernel depends on how it was launched.
type SNPEvidence = core.SNPEvidence

// SGXEvidence identifies an enclave.
type SGXEvidence = core.SGXEvidence

// TDXEvidence identifies a TD. MRTD alone measures firmware: what runs in the TD is in the RTMRs.
type TDXEvidence = core.TDXEvidence

// JWK is a public key of a key set (RFC 7517, RFC 8037), always Ed25519 and for signatures.
type JWK = core.JWK

// Limits and times.
const (
	MaxToken  = core.MaxToken  // bytes of a token
	MaxKeySet = core.MaxKeySet // bytes of a JWKS document
	MaxKeys   = core.MaxKeys   // keys of a set
	MinNonce  = core.MinNonce  // bytes of a nonce (EAR, section 3)
	MaxNonce  = core.MaxNonce
	// DefaultLifetime is how long a result is good for: long enough to be carried to a relying party, short against the
	// day after which collateral may say otherwise.
	DefaultLifetime = core.DefaultLifetime
	// MaxLifetime is the longest that Verify accepts, whatever the token says.
	MaxLifetime = core.MaxLifetime
	// Leeway is how far the clock of a relying party may be behind the verifier's. Expiry has none.
	Leeway = core.Leeway
)

// Profile is the EAT profile of draft-ietf-rats-ear-04, which the claims below belong to.
const Profile = core.Profile

// Names of the claims of ours, inside ear_verifier_claims; DESIGN.md describes them.
const (
	ClaimClaims  = core.ClaimClaims  // JSON form of attest.Claims, without the PPID
	ClaimVerdict = core.ClaimVerdict // see Verdict
)

// Algorithm is what a token calls its signature, which is Ed25519 in either case. It also decides how nonces are spelled:
// DESIGN.md says who reads which. Verify accepts both.
type Algorithm = core.Algorithm

const (
	EdDSA   = core.EdDSA   // RFC 8037; nonces in base64url with padding. Every release reads it
	Ed25519 = core.Ed25519 // RFC 9864; nonces in base64 with padding
)

// Signer signs with an Ed25519 key whose private half it does not show.
type Signer = core.Signer

// VerifierID names the software that appraised (AR4SI, section 3.3).
type VerifierID = core.VerifierID

// Statement is a result to be signed.
type Statement = core.Statement

// Issue signs a result and returns the token in compact form. It refuses what Verify would refuse: ErrInput,
// ErrInconsistent, ErrTooLarge.
//
// The signed bytes begin with "eyJ", the base64url of a JSON object. What else a key signs must not: this project's
// other statements are CBOR arrays, whose first byte is 0x80 or above, so that no signature passes for another.
func Issue(s Signer, st Statement) (string, error) { return core.Issue(s, st) }
