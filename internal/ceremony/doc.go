// Package ceremony carries documents from an enclave to people and back.
//
// All files pass through the host. It can withhold a file or show an old one, and nothing else: what counts in a file is signed, sealed or
// quoted.
package ceremony
