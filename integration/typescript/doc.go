// Package typescript tests the TypeScript client in Node and Chromium. Run 'npm ci' in clients/typescript first.
//
// Most tests prepare JSON input in Go, and pass it to a module in clients/typescript/test with runTypeScript. The module makes the checks,
// and returns their number and its failures. There are two families:
//
//   - Interoperability tests call real function hosts and apps on the simulator (typescript_test.go, worker_test.go, app_test.go).
//   - Differential tests give the same evidence to the client and to package attest, and require the same verdict. evidence_test.go has
//     their common part.
//
// The differential tests use these terms:
//
//   - A verdict is the claims of accepted evidence, or the stage and error code of a refusal. Accepted evidence has the stage "".
//   - Vectors are third-party evidence from the folder $CLAVIGER_VECTORS.
//   - A forger stands in for a vendor's PKI under a test root, and puts valid signatures on faulty evidence.
//   - In the tables of Intel, AMD and Azure cases, "good: " in a name marks evidence that must be accepted. All other evidence there must
//     be refused.
package typescript
