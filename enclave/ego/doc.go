// Package ego is the enclave.TEE of Intel SGX through EGo's runtime.
//
// It works in programs that are built by ego-go with the build tag "ego" (which needs cgo), signed by ego sign and started
// by ego run. Without the tag the package still compiles, so that the same source serves both builds. Open then fails with
// enclave.ErrUnsupported, and says what to do.
//
// Outside an enclave, and in its simulation mode, EGo returns seal keys that are all zeros. Open and SealingKey refuse such
// a key with ErrSimulation, because anyone could decrypt what it protects.
//
// A host that starts a program with ego marblerun chooses its environment and files. EGo before 1.10.1 always allows that, and later
// versions if enclave.json says so. Open refuses such a start with ErrMarbleRun.
// It also fails if the host hides the processor's features for constant-time AES.
//
// EGo returns a quote as an Open Enclave report, which is a 16-byte header followed by an SGX quote of version 3. This
// package checks each field of the header, and removes it. The quoting enclave is reached through the host, so the package
// also checks that the quote carries the requested report data and this enclave's identity.
package ego
