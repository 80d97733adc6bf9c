// Package wire defines the messages between callers, project owners and function hosts: their types, encodings, limits and
// errors. Requests and replies are end-to-end encrypted between the client and the runtime in the enclave, so the untrusted
// host of the machine can neither read nor forge them.
//
// Packages client and functions export many of these types as aliases. A new exported method on such a type would become
// part of the public API, so helpers for these types are plain functions.
package wire
