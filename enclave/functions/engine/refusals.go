package engine

import (
	"fmt"
	"time"
)

// limitError reports which limit the code exceeded, the value of that limit, and a remedy. It contains no text from the
// tenant.
type limitError struct {
	kind error // ErrTooLarge, ErrMemory, ErrDeadline, ErrStack or ErrSnapshot
	text string
}

func (e *limitError) Error() string { return e.text }
func (e *limitError) Unwrap() error { return e.kind }

// OverLimit marks the error as one whose text may be shown to the function's caller.
func (e *limitError) OverLimit() {}

// overLimit returns a limitError whose text is kind.Error(), directly followed by the formatted details.
func overLimit(kind error, format string, args ...any) error {
	return &limitError{kind, kind.Error() + fmt.Sprintf(format, args...)}
}

// tooLarge returns the error for n bytes that exceed a limit in the project's settings. The subject starts the
// sentence, for example "the result has".
func tooLarge(subject string, n, limit int, setting string) error {
	return overLimit(ErrTooLarge, ": %s %d bytes, and the limit is %s; raise limits.%s in the project's settings", subject, n, formatBytes(limit), setting)
}

// withLimit adds the value of the limit and a remedy to a bare ErrMemory, ErrDeadline or ErrStack, also if it is the
// cause of a ScriptError. It returns other errors unchanged. loading says that the error occurred while the bundle was
// being evaluated, and not during a call.
func withLimit(l Limits, err error, deadline time.Duration, loading bool) error {
	if script, ok := err.(*ScriptError); ok {
		script.cause = withLimit(l, script.cause, deadline, loading)
		return script
	}
	switch {
	case err == ErrMemory:
		return overLimit(err, " of %s; raise limits.memory in the project's settings", formatBytes(l.Memory))
	case err == ErrDeadline && loading:
		return overLimit(err, " of %v while the bundle was evaluated; move long work from the top level into functions", deadline)
	case err == ErrDeadline:
		return overLimit(err, " of %v; raise limits.time in the project's settings", deadline)
	case err == ErrStack:
		return overLimit(err, " of %s, about 2000 nested calls; use a loop instead of recursion", formatBytes(jsStackSize))
	}
	return err
}

// formatBytes formats a number of bytes in the largest unit that divides it.
func formatBytes(n int) string {
	switch {
	case n%(1<<20) == 0:
		return fmt.Sprintf("%d MiB", n>>20)
	case n%(1<<10) == 0:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d bytes", n)
}

// argument identifies one argument of an operation that a function asks the host to perform.
type argument struct {
	op    int32
	index uint32
}

const (
	cryptoInPieces = "process it in pieces, or sign its digest"
	textInPieces   = "convert it in pieces"
)

// oversizedArguments lists the arguments that can be too large. For the error message, it gives the name by which a
// script's author knows each argument, and a remedy.
var oversizedArguments = map[argument]struct{ name, remedy string }{
	{opKVGet, 1}:     {"the kv key", "use its hash"},
	{opKVPut, 1}:     {"the kv key", "use its hash"},
	{opKVPut, 2}:     {"the kv value", "split it over several keys"},
	{opKVDelete, 1}:  {"the kv key", "use its hash"},
	{opKVList, 1}:    {"the prefix", "keys cannot be that long"},
	{opKVList, 3}:    {"the cursor", "pass the one that kv.list returned"},
	{opKVEntries, 1}: {"the prefix", "keys cannot be that long"},
	{opKVEntries, 3}: {"the cursor", "pass the one that kv.list returned"},
	{opKVRelease, 2}: {"the prefix", "keys cannot be that long"},

	{opDigest, 2}:    {"the data", "hash it in pieces"},
	{opHMAC, 3}:      {"the data", cryptoInPieces},
	{opSeal, 3}:      {"additionalData", "pass its digest"},
	{opSeal, 4}:      {"the plaintext", "encrypt it in pieces"},
	{opOpen, 3}:      {"additionalData", "pass its digest"},
	{opOpen, 4}:      {"the ciphertext", "encrypt it in pieces"},
	{opWebCrypto, 1}: {"the algorithm", "check its members"},
	{opWebCrypto, 2}: {"the key", "pass its digest"},
	{opWebCrypto, 3}: {"the data", cryptoInPieces},
	{opWebCrypto, 4}: {"the iv, label, salt or signature", "check the order of the arguments"},

	{opEncode, 1}:   {"the text", textInPieces},
	{opDecode, 1}:   {"the data", textInPieces},
	{opEncoding, 2}: {"the data", textInPieces},

	{opURL, 1}:    {"the URL", "send the data in a body"},
	{opURL, 2}:    {"the base URL", "send the data in a body"},
	{opURLSet, 1}: {"the URL", "send the data in a body"},
	{opURLSet, 3}: {"the part of the URL", "send the data in a body"},
	{opFetch, 1}:  {"the URL with the headers", "send the data in a body"},
	{opFetch, 2}:  {"the request body", "send it in several calls"},
}

// markOversized sets c.badArgs because argument i has n bytes, which exceeds limit, and puts that explanation into c.cause.
func (c *hostCall) markOversized(i uint32, n, limit int) {
	a, known := oversizedArguments[argument{c.op, i}]
	if !known {
		a.name = "an argument"
		a.remedy = "shorten it"
	}
	c.badArgs = true
	c.cause = fmt.Sprintf("too large: %s has %d bytes, and the limit is %s; %s", a.name, n, formatBytes(limit), a.remedy)
}

// refuseTooMany refuses an operation because the call already has the maximum number of some resource.
func (c *hostCall) refuseTooMany(limit int, things, remedy string) value {
	c.cause = fmt.Sprintf("a call can have at most %d %s; %s", limit, things, remedy)
	return c.refuse(refuseQuota)
}

// quotaCause returns the message for an exhausted quota of host calls or host bytes. Both quotas cover kv, crypto,
// compression and fetch together.
func (st *callState) quotaCause() string {
	limit := fmt.Sprintf("move %s", formatBytes(st.limits.HostBytes))
	if st.hostCalls >= st.limits.HostCalls {
		limit = fmt.Sprintf("have %d operations", st.limits.HostCalls)
	}
	return "this call used up its host calls: kv, crypto, compression and fetch together may " + limit + "; split the work over several calls"
}

// lastCause implements opCause. It returns the cause of the last refusal, or undefined if there is nothing to add to the
// refusal's standard message.
func (c *hostCall) lastCause() value {
	if c.st.refusalCause == "" {
		return jsUndefined
	}
	return c.newValue(fnNewStringLen, []byte(c.st.refusalCause))
}
