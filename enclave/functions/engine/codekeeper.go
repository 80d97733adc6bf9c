package engine

import (
	"context"
	"encoding/hex"
	"errors"
	"unicode/utf8"
)

// CodeKeeper is a Host that keeps a key and data for each version of a project's code.
type CodeKeeper interface {
	// CodeKey returns a key that only the running code has, 16 to 64 bytes. The engine wipes what it is given.
	CodeKey(ctx context.Context) ([]byte, error)
	// KVRelease lets the code with that hash, 64 lower-case hexadecimal digits, take over the keys that start with prefix.
	KVRelease(ctx context.Context, code, prefix string) error
}

// errNoCodeKeeper: the host knows the project only.
var errNoCodeKeeper = errors.New("engine: the host does not support storage per code version")

func (c *hostCall) codeKey() value {
	if !c.st.charge(0) {
		return c.refuse(refuseQuota)
	}
	host, ok := c.st.host.(CodeKeeper)
	if !ok {
		return c.failed(errNoCodeKeeper)
	}
	k, err := host.CodeKey(c.st.ctx)
	if err != nil {
		return c.failed(err)
	}
	defer clear(k)
	return c.give(k)
}

func (c *hostCall) release() value {
	code, prefix := string(c.text(1, 64)), c.text(2, maxKey)
	raw, err := hex.DecodeString(code)
	if c.bad || err != nil || len(raw) != 32 || hex.EncodeToString(raw) != code || !utf8.Valid(prefix) {
		return c.refuse(refuseInvalid)
	}
	if !c.st.charge(len(prefix)) {
		return c.refuse(refuseQuota)
	}
	host, ok := c.st.host.(CodeKeeper)
	if !ok {
		return c.failed(errNoCodeKeeper)
	}
	if err := host.KVRelease(c.st.ctx, code, string(prefix)); err != nil {
		return c.failed(err)
	}
	return jsUndefined
}
