package engine

import (
	"fmt"
	"time"
)

// limitError says which limit code ran into, how large the limit is, and what helps. It has no text of the tenant's.
type limitError struct {
	kind error // ErrTooLarge, ErrMemory, ErrDeadline, ErrStack or ErrSnapshot
	text string
}

func (e *limitError) Error() string { return e.text }
func (e *limitError) Unwrap() error { return e.kind }

// OverLimit marks an error whose text callers of the function may read.
func (e *limitError) OverLimit() {}

func overLimit(kind error, format string, args ...any) error {
	return &limitError{kind, kind.Error() + fmt.Sprintf(format, args...)}
}

// tooLarge refuses n bytes that a limit in the project's settings does not allow. subject is as in "the result has".
func tooLarge(subject string, n, limit int, setting string) error {
	return overLimit(ErrTooLarge, ": %s %d bytes, and the limit is %s; raise limits.%s in the project's settings", subject, n, amount(limit), setting)
}

// withLimit adds the limit and the remedy to an error about memory, time or stack. Other errors stay as they are.
func withLimit(l Limits, err error, deadline time.Duration, loading bool) error {
	if script, ok := err.(*ScriptError); ok {
		script.cause = withLimit(l, script.cause, deadline, loading)
		return script
	}
	switch {
	case err == ErrMemory:
		return overLimit(err, " of %s; raise limits.memory in the project's settings", amount(l.Memory))
	case err == ErrDeadline && loading:
		return overLimit(err, " of %v while the bundle was evaluated; move long work from the top level into functions", deadline)
	case err == ErrDeadline:
		return overLimit(err, " of %v; raise limits.time in the project's settings", deadline)
	case err == ErrStack:
		return overLimit(err, " of %s, about 2000 nested calls; use a loop instead of recursion", amount(jsStackSize))
	}
	return err
}

// amount writes a number of bytes in the largest unit that divides it.
func amount(n int) string {
	switch {
	case n%(1<<20) == 0:
		return fmt.Sprintf("%d MiB", n>>20)
	case n%(1<<10) == 0:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d bytes", n)
}

// argument is one argument of an operation of the prelude's primitive.
type argument struct {
	op    int32
	index uint32
}

const (
	cryptoInPieces = "process it in pieces, or sign its digest"
	textInPieces   = "convert it in pieces"
)

// oversized has the script's word for each argument that can be too large, and the remedy.
var oversized = map[argument]struct{ name, remedy string }{
	{opKVGet, 1}: {"the kv key", "use its hash"}, {opKVPut, 1}: {"the kv key", "use its hash"}, {opKVDelete, 1}: {"the kv key", "use its hash"},
	{opKVList, 1}: {"the prefix", "keys cannot be that long"}, {opKVEntries, 1}: {"the prefix", "keys cannot be that long"},
	{opKVList, 3}: {"the cursor", "pass the one that kv.list returned"}, {opKVEntries, 3}: {"the cursor", "pass the one that kv.list returned"},
	{opKVRelease, 2}: {"the prefix", "keys cannot be that long"},
	{opKVPut, 2}:     {"the kv value", "split it over several keys"},
	{opDigest, 2}:    {"the data", "hash it in pieces"}, {opHMAC, 3}: {"the data", cryptoInPieces},
	{opSeal, 3}: {"additionalData", "pass its digest"}, {opOpen, 3}: {"additionalData", "pass its digest"},
	{opSeal, 4}: {"the plaintext", "encrypt it in pieces"}, {opOpen, 4}: {"the ciphertext", "encrypt it in pieces"},
	{opWebCrypto, 1}: {"the algorithm", "check its members"}, {opWebCrypto, 2}: {"the key", "pass its digest"},
	{opWebCrypto, 3}: {"the data", cryptoInPieces}, {opWebCrypto, 4}: {"the iv, label, salt or signature", "check the order of the arguments"},
	{opEncode, 1}: {"the text", textInPieces}, {opDecode, 1}: {"the data", textInPieces}, {opEncoding, 2}: {"the data", textInPieces},
	{opURL, 1}: {"the URL", "send the data in a body"}, {opURL, 2}: {"the base URL", "send the data in a body"},
	{opURLSet, 1}: {"the URL", "send the data in a body"}, {opURLSet, 3}: {"the part of the URL", "send the data in a body"},
	{opFetch, 1}: {"the URL with the headers", "send the data in a body"}, {opFetch, 2}: {"the request body", "send it in several calls"},
}

// oversize notes that argument i has n bytes, which is more than limit.
func (c *hostCall) oversize(i uint32, n, limit int) {
	a, known := oversized[argument{c.op, i}]
	if !known {
		a.name, a.remedy = "an argument", "shorten it"
	}
	c.bad, c.cause = true, fmt.Sprintf("too large: %s has %d bytes, and the limit is %s; %s", a.name, n, amount(limit), a.remedy)
}

// tooMany refuses one more of something that a call may have only so many of.
func (c *hostCall) tooMany(limit int, things, remedy string) value {
	c.cause = fmt.Sprintf("a call can have at most %d %s; %s", limit, things, remedy)
	return c.refuse(refuseQuota)
}

// quotaCause says which of the two quotas for kv, crypto, compression and fetch is used up.
func (st *state) quotaCause() string {
	limit := fmt.Sprintf("move %s", amount(st.limits.HostBytes))
	if st.calls >= st.limits.HostCalls {
		limit = fmt.Sprintf("have %d operations", st.limits.HostCalls)
	}
	return "this call used up its host calls: kv, crypto, compression and fetch together may " + limit + "; split the work over several calls"
}

// lastCause answers with the cause of the last refusal, or undefined if the refusal's own text says all.
func (c *hostCall) lastCause() value {
	if c.st.cause == "" {
		return jsUndefined
	}
	return c.make(fnNewStringLen, []byte(c.st.cause))
}
