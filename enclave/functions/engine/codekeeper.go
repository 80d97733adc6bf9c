package engine

import (
	"context"
	"encoding/hex"
	"errors"
	"unicode/utf8"
)

// CodeKeeper is an optional interface of a Host that keeps a separate key and separate data for each version of a
// project's code.
type CodeKeeper interface {
	// CodeKey returns a key of 16 to 64 bytes that only the running code can obtain. The engine wipes the returned
	// slice.
	CodeKey(ctx context.Context) ([]byte, error)
	// KVRelease lets another version of the code take over the kv keys that start with prefix. That version is
	// identified by its code hash, as 64 lower-case hexadecimal digits.
	KVRelease(ctx context.Context, code, prefix string) error
}

// errNoCodeKeeper reports a Host that does not implement CodeKeeper.
var errNoCodeKeeper = errors.New("engine: the host does not support storage per code version")

// codeKey implements opCodeKey. It returns the key of the running version of the code.
func (c *hostCall) codeKey() value {
	if !c.st.chargeHostCall(0) {
		return c.refuse(refuseQuota)
	}
	host, ok := c.st.host.(CodeKeeper)
	if !ok {
		return c.refuseWithHostError(errNoCodeKeeper)
	}
	k, err := host.CodeKey(c.st.ctx)
	if err != nil {
		return c.refuseWithHostError(err)
	}
	defer clear(k)
	return c.newBytes(k)
}

// kvRelease implements opKVRelease. The arguments are a code hash and a key prefix; see CodeKeeper.KVRelease.
func (c *hostCall) kvRelease() value {
	code := string(c.textArg(1, 64))
	prefix := c.textArg(2, maxKey)
	hash, err := hex.DecodeString(code)
	isCanonicalHash := err == nil && len(hash) == 32 && hex.EncodeToString(hash) == code
	if c.badArgs || !isCanonicalHash || !utf8.Valid(prefix) {
		return c.refuse(refuseInvalid)
	}
	if !c.st.chargeHostCall(len(prefix)) {
		return c.refuse(refuseQuota)
	}
	host, ok := c.st.host.(CodeKeeper)
	if !ok {
		return c.refuseWithHostError(errNoCodeKeeper)
	}
	if err := host.KVRelease(c.st.ctx, code, string(prefix)); err != nil {
		return c.refuseWithHostError(err)
	}
	return jsUndefined
}
