package wire

import "time"

// AskAgain is how long a Client with Once relies on a session: one that ends in this time costs an error.
const AskAgain = 5 * time.Second

// VersionParameter is the query parameter by which a client says which version of the key it knows of.
const VersionParameter = "key_version"

// Limits of the marks of states that callers keep.
const (
	MaxMark  = 256 // bytes that a client takes, of whatever release
	MaxMarks = 64  // in one call
)

// ProjectParameter is the query parameter by which a client says which project it wants a session for.
const ProjectParameter = "project"

// KeyInvoke names the key that opens calls.
const KeyInvoke = "functions/invoke"
