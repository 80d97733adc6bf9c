package client

import (
	"net/url"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Target has the values that a caller pins. They come from trusted sources, never from the function host.
type Target struct {
	// RuntimeKey is the raw X25519 public key that the key service states, under
	// the cluster's signature, for ("functions/invoke", x25519) of root generation 1 under Runtime.
	RuntimeKey []byte
	// KeyVersion is the counter in that statement, if it is known. Each rotation of a policy's keys adds one.
	KeyVersion uint64
	// Runtime is the runtime's canonical constraint.
	Runtime string
	// Project and Code say which function's owner and code the caller means.
	Project ProjectID
	Code    CodeHash
	// Arguments are the most bytes that the project takes, if those are not MaxArgs.
	Arguments int64
	// Codes are further versions of the code that the caller trusts, such as the next
	// one: a Client calls whichever of them and Code is in force. Runtimes from before revision 3
	// do not say which that is, and get calls for Code only.
	Codes []CodeHash
	// Promise is the least that the owner has to promise about the data that functions
	// store: DataCode or DataSealed. The code must then have taken over data of Codes
	// only; the zero CodeHash among them stands for data that all code of the project
	// shares. Empty and DataProject demand nothing. Runtimes that know no promises are
	// refused: ErrOutdated.
	Promise string
	// Key is the caller's, CallerKeySize bytes, for a project that lists its callers.
	Key []byte
	// TellOwner lets the project's owner read what the calls log and how they fail, if the owner has asked for that with
	// Settings.Logs. Runtimes from before revision 4 tell nobody.
	TellOwner bool
	// Registered refuses a host that keeps the project without a register in the cluster, and so could bring back an older state
	// of it. Runtimes that cannot say so are refused: ErrOutdated.
	Registered bool
}

// demands adds the caller's key and demands to a call.
func (t *Target) demands(m wire.CallMessage) wire.CallMessage {
	if t.Promise != "" && t.Promise != DataProject {
		m.Promise, m.Trusted = t.Promise, t.Codes
	}
	m.Key, m.TellOwner, m.Registered = t.Key, t.TellOwner, t.Registered
	return m
}

// accepts reports whether a Client may go on with that code.
func (t *Target) accepts(code CodeHash) bool {
	return code != (CodeHash{}) && (code == t.Code || slices.Contains(t.Codes, code))
}

func (t *Target) callPath(function string) string {
	return "/v1/functions/" + t.Project.String() + "/" + url.PathEscape(function)
}
