package engine

import (
	"encoding/json"
	"errors"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/claviger/claviger/internal/framing"
)

// runKV implements the kv operations that get, put, delete and list. Argument 1 is the key or, for a list, the prefix.
func (c *hostCall) runKV(op int32) value {
	key := c.textArg(1, maxKey)
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	isList := op == opKVList || op == opKVEntries
	if !utf8.Valid(key) || (len(key) == 0 && !isList) {
		return c.refuse(refuseInvalid)
	}
	if !c.st.chargeHostCall(len(key)) {
		return c.refuse(refuseQuota)
	}
	switch op {
	case opKVGet:
		v, found, err := c.st.host.KVGet(c.st.ctx, string(key))
		if err != nil {
			return c.refuseWithHostError(err)
		}
		if !found {
			return jsUndefined
		}
		return c.returnBytes(v)
	case opKVPut:
		return c.kvPut(string(key))
	case opKVDelete:
		if err := c.st.host.KVDelete(c.st.ctx, string(key)); err != nil {
			return c.refuseWithHostError(err)
		}
		return jsUndefined
	}
	return c.kvList(string(key), op == opKVEntries)
}

// returnBytes charges b against the call's limit of host bytes, and returns it as a Uint8Array.
func (c *hostCall) returnBytes(b []byte) value {
	if len(b) > c.st.limits.HostBytes-c.st.hostBytes {
		return c.refuse(refuseQuota)
	}
	c.st.hostBytes += len(b)
	return c.newBytes(b)
}

// kvPut stores argument 2 under key. The optional argument 3 is the expiry time.
func (c *hostCall) kvPut(key string) value {
	v := c.bytesArg(2, maxValue)
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	if len(v) > c.st.limits.HostBytes-c.st.hostBytes {
		return c.refuse(refuseQuota)
	}
	c.st.hostBytes += len(v)
	v = append([]byte(nil), v...)
	if c.argc > 3 && c.arg(3) != jsUndefined {
		return c.kvPutUntil(key, v)
	}
	if err := c.st.host.KVPut(c.st.ctx, key, v); err != nil {
		return c.refuseWithHostError(err)
	}
	return jsUndefined
}

// errNoExpiry reports a Host that does not implement Expirer.
var errNoExpiry = errors.New("engine: the host does not support expiring entries")

// kvPutUntil stores an entry that expires. Argument 3 is the Unix time in milliseconds, as a decimal string.
func (c *hostCall) kvPutUntil(key string, v []byte) value {
	const maxInt64Text = 20 // bytes of the longest int64 in decimal, including its sign
	expires, err := strconv.ParseInt(string(c.textArg(3, maxInt64Text)), 10, 64)
	if c.badArgs || err != nil {
		return c.refuse(refuseInvalid)
	}
	host, ok := c.st.host.(Expirer)
	if !ok {
		return c.refuseWithHostError(errNoExpiry)
	}
	if err := host.KVPutUntil(c.st.ctx, key, v, time.UnixMilli(expires)); err != nil {
		return c.refuseWithHostError(err)
	}
	return jsUndefined
}

// kvList lists the keys that start with prefix. Argument 2 is the limit, and argument 3 is the cursor. The result is a
// JSON array of keys or, if withValues is set, the result of kvEntries.
func (c *hostCall) kvList(prefix string, withValues bool) value {
	limit := int(c.intArg(2))
	after := c.textArg(3, maxKey)
	if c.badArgs || limit < 1 || limit > maxList || !utf8.Valid(after) {
		return c.refuse(refuseInvalid)
	}
	keys, err := c.st.listKeys(prefix, string(after), limit)
	if err != nil {
		return c.refuseWithHostError(err)
	}
	keys = keys[:min(limit, len(keys))]
	if withValues {
		return c.kvEntries(keys)
	}
	if keys == nil {
		keys = []string{} // encode as [] instead of null
	}
	b, err := json.Marshal(keys)
	if err != nil {
		return c.refuseWithHostError(err)
	}
	return c.returnBytes(b)
}

// kvEntries returns the keys with their values. The first byte of the result is 1 if not all entries fitted. Then each
// key and each value follows, prefixed with its length in four bytes.
func (c *hostCall) kvEntries(keys []string) value {
	out := []byte{0}
	for _, key := range keys {
		c.st.haltIfOverdue()
		v, _, err := c.st.host.KVGet(c.st.ctx, key)
		if err != nil {
			return c.refuseWithHostError(err)
		}
		hasEntry := len(out) > 1 // the first entry is returned whatever its size
		if hasEntry && len(out)+len(key)+len(v) > maxValue {
			out[0] = 1 // not all entries fitted
			break
		}
		out = framing.Append(framing.Append(out, []byte(key)), v)
	}
	return c.returnBytes(out)
}

// errNoPages reports a Host that does not implement Pager.
var errNoPages = errors.New("engine: the host does not support paginated key lists")

func (st *callState) listKeys(prefix, after string, limit int) ([]string, error) {
	if after == "" {
		return st.host.KVList(st.ctx, prefix, limit)
	}
	if host, ok := st.host.(Pager); ok {
		return host.KVListAfter(st.ctx, prefix, after, limit)
	}
	return nil, errNoPages
}
