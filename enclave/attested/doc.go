// Package attested proves that a public key belongs to an enclave, so that others can encrypt messages to it.
//
// The proof is an attestation document, which can travel over an untrusted channel. A client verifies it:
//
//	proof, err := attested.Verify(raw, attested.Expect{Verifier: v, Constraint: pinned, Now: time.Now()})
//
// Inside the enclave, a [Source] creates these documents, and renews them while the app runs. A document contains a quote,
// whose report data is the hash of the key, and the collateral for the quote.
//
// On AWS a document has no collateral, and it expires within three hours, after which [Verify] refuses it. So do not keep a
// document for later: verify it at once, and keep the key.
//
// On other platforms a document does not prove when it was created, because the enclave's clock comes from the host. A client
// that needs freshness sends a challenge of random bytes, and verifies that the quote covers it. All challenges that arrive
// while one quote is being generated share the next quote, so clients cannot keep the enclave busy with them.
//
// clients/typescript/DESIGN.md describes the format of a document. Challenges are an extension of that format.
package attested
