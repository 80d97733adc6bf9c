package wire

import "time"

// AskAgain is how long a client uses a session before it asks the host for a new one. If the session
// ends within this time, a call fails.
const AskAgain = 5 * time.Second

// VersionParameter is the query parameter in which a client sends the newest version of the invocation key that it knows.
const VersionParameter = "key_version"

// Limits on marks, the state tokens that callers keep to detect a rollback. See ReplyMessage.State.
const (
	MaxMark  = 256 // bytes of a token that a client accepts, from any software release
	MaxMarks = 64  // tokens in one call
)

// ProjectParameter is the query parameter in which a client names the project that it wants a session for.
const ProjectParameter = "project"

// KeyInvoke is the name of the invocation key, with which the runtime decrypts requests.
const KeyInvoke = "functions/invoke"
