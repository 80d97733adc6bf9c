package engine

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/tetratelabs/wazero/api"

	"github.com/claviger/claviger/internal/framing"
)

// Operations of the prelude's host primitive; prelude/start.js has the same numbers.
const (
	opLog = iota
	opRandom
	opTimer
	opAdvance
	opKVGet
	opKVPut
	opKVDelete
	opKVList
	opProjectKey
	opDigest
	opHMAC
	opSeal
	opOpen
	opEncode
	opDecode
	opCodeKey
	opKVRelease
	opPart
	opURL
	opURLSet
	opFetch
	opRead
	opCancel
	opWait
	opResult
	opCaller
	opWebCrypto
	opCodec
	opEncoding
	opKVEntries
	opPast
	opKeyVersion
	opCause
)

// refusal is a negative answer; prelude/start.js turns each into an exception.
type refusal int32

const (
	refuseLoading refusal = -1
	refuseLarge   refusal = -2
	refuseQuota   refusal = -3
	refuseHost    refusal = -4
	refuseInvalid refusal = -5
	refuseDecrypt refusal = -6
	refuseUTF8    refusal = -7
	refuseNoFetch refusal = -8

	refuseCodec    refusal = -9
	refuseEncoding refusal = -10
)

// hostCall reads one operation's arguments out of the instance and writes its answer back. Scripts may reach it with
// any arguments: each accessor checks tag and bounds, and none of them can run script code.
type hostCall struct {
	st   *state
	ctx  context.Context
	in   *instance
	js   uint64 // JSContext
	argc uint32
	argv uint32
	bad  bool  // an argument was missing, of another type, or out of bounds
	exc  value // the engine's own exception, pending

	operands *operands // of a module; nil for a script

	op    int32
	cause string // why the operation is refused, for the script's exception
}

// dispatchHost is the C function behind the prelude's primitive: (ctx, this, argc, argv) → JSValue.
func dispatchHost(ctx context.Context, _ api.Module, stack []uint64) {
	st := stateOf(ctx)
	if uint32(stack[2]) == patternCall {
		st.compilePattern(ctx, stack)
		return
	}
	leave := st.enterHost()
	defer leave()
	c := &hostCall{st: st, ctx: ctx, in: st.in, js: stack[0], argc: uint32(stack[2]), argv: uint32(stack[3])}
	stack[0] = c.perform()
}

// perform runs the operation that the first argument names.
func (c *hostCall) perform() (v value) {
	st, op := c.st, c.integer(0)
	c.op = op
	if waiting := st.turn != nil && waits[op]; waiting {
		st.turn.pause()
		st.place.stored = st.place.stored || (op >= opKVGet && op <= opKVList) || op == opKVRelease || op == opKVEntries
		st.deadline.setIdle(true)
		v = c.run(op)
		st.deadline.setIdle(false)
		st.turn.resume()
	} else {
		v = c.run(op)
	}
	st.check() // the host may have taken its time
	st.next()
	return v
}

// waits are the operations in which a call may wait for others.
var waits = map[int32]bool{
	opKVGet: true, opKVPut: true, opKVDelete: true, opKVList: true, opKVEntries: true, opKVRelease: true, opProjectKey: true, opCodeKey: true,
	opKeyVersion: true, opFetch: true, opRead: true, opWait: true,
}

// whileLoading are the operations that a bundle may use while it is evaluated: their answers depend on nothing outside, or are
// random numbers, which are noted: see evaluate.
var whileLoading = map[int32]bool{opTimer: true, opAdvance: true, opRandom: true, opDigest: true, opHMAC: true, opSeal: true, opOpen: true, opWebCrypto: true}

func (c *hostCall) run(op int32) value {
	if c.bad {
		return c.refuse(refuseInvalid)
	}
	switch op {
	case opLog:
		return c.log()
	case opEncode:
		return c.encode()
	case opDecode:
		return c.decode()
	case opPart:
		return c.part()
	case opEncoding:
		return c.encoding()
	case opURL:
		return c.parseURL()
	case opURLSet:
		return c.setURL()
	case opLocale:
		return c.localized()
	case opWorker:
		return c.worker()
	case opCause:
		return c.lastCause()
	case opPast:
		return mkInt(int32(c.st.past))
	}
	if c.st.host == nil && !whileLoading[op] {
		return c.refuse(refuseLoading)
	}
	if op != opTimer && op != opAdvance {
		defer c.st.tick()
	}
	switch op {
	case opTimer:
		return mkInt(int32(min((c.st.ahead+c.st.slept)/time.Millisecond, 1<<31-1)))
	case opAdvance:
		return c.advance()
	case opRandom:
		return c.random()
	case opKVGet, opKVPut, opKVDelete, opKVList, opKVEntries:
		return c.kv(op)
	case opProjectKey:
		return c.projectKey()
	case opKeyVersion:
		return c.keyVersion()
	case opCodeKey:
		return c.codeKey()
	case opKVRelease:
		return c.release()
	case opDigest, opHMAC, opSeal, opOpen:
		return c.crypto(op)
	case opWebCrypto:
		return c.webCrypto()
	case opCodec:
		return c.codec()
	case opFetch:
		return c.fetch()
	case opRead:
		return c.read()
	case opCancel:
		return c.cancel()
	case opWait:
		return c.wait()
	case opResult:
		return c.result()
	case opCaller:
		return c.caller()
	case opSecret:
		return c.secret()
	}
	return c.refuse(refuseInvalid)
}

func (c *hostCall) refuse(r refusal) value {
	if c.exc != 0 {
		return c.exc
	}
	if c.st.cause = c.cause; c.cause == "" && r == refuseQuota {
		c.st.cause = c.st.quotaCause()
	}
	return mkInt(int32(r))
}

// failed notes an error of the host; the script learns only that there was one.
func (c *hostCall) failed(err error) value {
	if c.st.hostErr == nil {
		c.st.hostErr = err
	}
	return c.refuse(refuseHost)
}

func (c *hostCall) arg(i uint32) value {
	if c.operands != nil {
		return c.operands.arg(i)
	}
	if i >= c.argc || c.argc > 64 {
		c.bad = true
		return jsUndefined
	}
	v, ok := c.in.mem.ReadUint64Le(c.argv + 8*i)
	if !ok {
		c.bad = true
		return jsUndefined
	}
	return v
}

func (c *hostCall) integer(i uint32) int32 {
	v := c.arg(i)
	if tagOf(v) != tagInt {
		c.bad = true
		return 0
	}
	return int32(uint32(v))
}

// text copies a string argument of at most max bytes of UTF-8.
func (c *hostCall) text(i uint32, max int) (text []byte) {
	c.withText(i, max, func(_ uint32, b []byte) { text = append([]byte(nil), b...) })
	return text
}

// withText lets use see a string argument of at most max bytes as UTF-8, and its address.
func (c *hostCall) withText(i uint32, max int, use func(p uint32, b []byte)) {
	if c.operands != nil {
		use(0, c.operand(i, max))
		return
	}
	v := c.arg(i)
	if c.bad || (tagOf(v) != tagString && tagOf(v) != tagStringRope) {
		c.bad = true
		return
	}
	sp := c.in.sp.Get()
	defer c.in.sp.Set(sp)
	lenPtr := c.scratch(sp)
	p := uint32(c.in.reenter(c.ctx, fnToCStringLen2, c.js, uint64(lenPtr), v, 0))
	if p == 0 {
		c.bad, c.exc = true, jsException
		return
	}
	defer c.in.reenter(c.ctx, fnFreeCString, c.js, uint64(p))
	n, ok := c.in.mem.ReadUint32Le(lenPtr)
	b, ok2 := c.in.mem.Read(p, n)
	if !ok || !ok2 {
		c.bad = true
		return
	}
	if len(b) > max {
		c.oversize(i, len(b), max)
		return
	}
	use(p, b)
}

// scratch reserves 16 bytes below the stack pointer, which the running C frames own nothing of.
func (c *hostCall) scratch(sp uint64) uint32 {
	p := uint32(sp) - 16
	if p < uint32(c.in.stackLow.Get()) {
		c.st.halt(ErrStack)
	}
	c.in.sp.Set(uint64(p))
	return p
}

// bytes returns a view of a Uint8Array argument of at most max bytes. It is valid until the engine runs again.
func (c *hostCall) bytes(i uint32, max int) []byte {
	_, b := c.array(i, max)
	return b
}

// array is bytes with their address.
func (c *hostCall) array(i uint32, max int) (uint32, []byte) {
	if c.operands != nil {
		return 0, c.operand(i, max)
	}
	v := c.arg(i)
	if c.bad || tagOf(v) != tagObject || uint32(c.in.reenter(c.ctx, fnTypedArrayType, v)) != uint8Array {
		c.bad = true
		return 0, nil
	}
	sp := c.in.sp.Get()
	defer c.in.sp.Set(sp)
	lenPtr := c.scratch(sp)
	p := uint32(c.in.reenter(c.ctx, fnGetUint8Array, c.js, uint64(lenPtr), v))
	if p == 0 { // detached, or empty
		if uint32(c.in.reenter(c.ctx, fnHasException, c.js)) != 0 {
			c.bad, c.exc = true, jsException
		}
		return 0, nil
	}
	n, ok := c.in.mem.ReadUint32Le(lenPtr)
	b, ok2 := c.in.mem.Read(p, n)
	if !ok || !ok2 {
		c.bad = true
		return 0, nil
	}
	if len(b) > max {
		c.oversize(i, len(b), max)
		return 0, nil
	}
	return p, b
}

// give makes a Uint8Array of b in the engine; out of memory is the engine's own exception.
func (c *hostCall) give(b []byte) value { return c.make(fnNewUint8ArrayCopy, b) }

func (c *hostCall) make(fn export, b []byte) value {
	if c.operands != nil {
		return c.operands.give(b)
	}
	p := uint32(c.in.reenter(c.ctx, fnMalloc, uint64(len(b)+1)))
	if p == 0 {
		// Let the engine raise its own out-of-memory exception, by asking for what it cannot have either.
		return c.in.reenter(c.ctx, fnNewUint8ArrayCopy, c.js, 0, uint64(uint32(1<<31-1)))
	}
	if !c.in.mem.Write(p, b) {
		c.st.halt(ErrTrap)
	}
	v := c.in.reenter(c.ctx, fn, c.js, uint64(p), uint64(len(b)))
	c.in.reenter(c.ctx, fnFree, uint64(p))
	return v
}

func (c *hostCall) log() value {
	level, text := c.integer(1), c.text(2, 4*maxLogLine)
	names := [...]string{"debug", "info", "log", "warn", "error"}
	if c.bad || level < 0 || int(level) >= len(names) {
		return c.refuse(refuseInvalid)
	}
	c.st.logs.add(names[level], text)
	return jsUndefined
}

func (c *hostCall) advance() value {
	ms := c.integer(1)
	if c.bad || ms < 0 || c.st.ahead > (1<<31)*time.Millisecond {
		return c.refuse(refuseInvalid)
	}
	c.st.ahead += time.Duration(ms) * time.Millisecond
	return jsUndefined
}

func (c *hostCall) random() value {
	n := c.integer(1)
	if c.bad || n < 1 || n > maxRandom {
		return c.refuse(refuseInvalid)
	}
	b := make([]byte, n)
	if c.st.host == nil {
		c.st.drawn = true
		_, _ = rand.Read(b) // it never fails
		return c.give(b)
	}
	if err := c.st.host.Random(b); err != nil {
		return c.failed(err)
	}
	return c.give(b)
}

func (c *hostCall) kv(op int32) value {
	key := c.text(1, maxKey)
	if c.bad {
		return c.refuse(refuseLarge)
	}
	if !utf8.Valid(key) || (len(key) == 0 && op != opKVList && op != opKVEntries) {
		return c.refuse(refuseInvalid)
	}
	if !c.st.charge(len(key)) {
		return c.refuse(refuseQuota)
	}
	switch op {
	case opKVGet:
		v, found, err := c.st.host.KVGet(c.st.ctx, string(key))
		if err != nil {
			return c.failed(err)
		}
		if !found {
			return jsUndefined
		}
		return c.answer(v)
	case opKVPut:
		return c.kvPut(string(key))
	case opKVDelete:
		if err := c.st.host.KVDelete(c.st.ctx, string(key)); err != nil {
			return c.failed(err)
		}
		return jsUndefined
	}
	return c.kvList(string(key), op == opKVEntries)
}

// answer charges for what the host returned and hands it over.
func (c *hostCall) answer(b []byte) value {
	if len(b) > c.st.limits.HostBytes-c.st.moved {
		return c.refuse(refuseQuota)
	}
	c.st.moved += len(b)
	return c.give(b)
}

func (c *hostCall) kvPut(key string) value {
	v := c.bytes(2, maxValue)
	if c.bad {
		return c.refuse(refuseLarge)
	}
	if len(v) > c.st.limits.HostBytes-c.st.moved {
		return c.refuse(refuseQuota)
	}
	c.st.moved += len(v)
	v = append([]byte(nil), v...)
	if c.argc > 3 && c.arg(3) != jsUndefined {
		return c.kvPutUntil(key, v)
	}
	if err := c.st.host.KVPut(c.st.ctx, key, v); err != nil {
		return c.failed(err)
	}
	return jsUndefined
}

// errNoExpiry: the host keeps all entries.
var errNoExpiry = errors.New("engine: the host does not support expiring entries")

// kvPutUntil puts an entry that expires at the Unix time, in milliseconds, that the last argument has in digits.
func (c *hostCall) kvPutUntil(key string, v []byte) value {
	expires, err := strconv.ParseInt(string(c.text(3, 20)), 10, 64)
	if c.bad || err != nil {
		return c.refuse(refuseInvalid)
	}
	host, ok := c.st.host.(Expirer)
	if !ok {
		return c.failed(errNoExpiry)
	}
	if err := host.KVPutUntil(c.st.ctx, key, v, time.UnixMilli(expires)); err != nil {
		return c.failed(err)
	}
	return jsUndefined
}

func (c *hostCall) kvList(prefix string, values bool) value {
	limit, after := int(c.integer(2)), c.text(3, maxKey)
	if c.bad || limit < 1 || limit > maxList || !utf8.Valid(after) {
		return c.refuse(refuseInvalid)
	}
	keys, err := c.st.list(prefix, string(after), limit)
	if err != nil {
		return c.failed(err)
	}
	keys = keys[:min(limit, len(keys))]
	if values {
		return c.kvEntries(keys)
	}
	if keys == nil {
		keys = []string{}
	}
	b, err := json.Marshal(keys)
	if err != nil {
		return c.failed(err)
	}
	return c.answer(b)
}

// kvEntries answers with keys and their values, each behind its length in four bytes. The first byte says whether there was no room for
// all of them.
func (c *hostCall) kvEntries(keys []string) value {
	out := []byte{0}
	for _, key := range keys {
		c.st.check()
		v, _, err := c.st.host.KVGet(c.st.ctx, key)
		if err != nil {
			return c.failed(err)
		}
		if len(out) > 1 && len(out)+len(key)+len(v) > maxValue {
			out[0] = 1
			break
		}
		out = framing.Append(framing.Append(out, []byte(key)), v)
	}
	return c.answer(out)
}

// errNoPages: the host lists the first keys only.
var errNoPages = errors.New("engine: the host does not support paginated key lists")

func (st *state) list(prefix, after string, limit int) ([]string, error) {
	if after == "" {
		return st.host.KVList(st.ctx, prefix, limit)
	}
	if host, ok := st.host.(Pager); ok {
		return host.KVListAfter(st.ctx, prefix, after, limit)
	}
	return nil, errNoPages
}

func (c *hostCall) projectKey() value {
	if !c.st.charge(0) {
		return c.refuse(refuseQuota)
	}
	k, err := c.st.host.ProjectKey(c.st.ctx)
	if err != nil {
		return c.failed(err)
	}
	defer clear(k)
	return c.give(k)
}

func (c *hostCall) encode() (v value) {
	c.withText(1, maxCodec, func(p uint32, b []byte) {
		v = c.in.reenter(c.ctx, fnNewUint8ArrayCopy, c.js, uint64(p), uint64(len(b)))
	})
	if c.bad {
		return c.refuse(refuseLarge)
	}
	return v
}

func (c *hostCall) decode() value {
	p, b := c.array(1, maxCodec)
	fatal := c.integer(2)
	switch {
	case c.bad:
		return c.refuse(refuseLarge)
	case c.arg(3) != jsUndefined:
		return c.decodeAs(bytes.Clone(b), fatal != 0) // a view does not outlive what the engine allocates
	case utf8.Valid(b):
		return c.in.reenter(c.ctx, fnNewStringLen, c.js, uint64(p), uint64(len(b)))
	case fatal != 0:
		return c.refuse(refuseUTF8)
	}
	return c.make(fnNewStringLen, replaceInvalid(b))
}

// replaceInvalid puts U+FFFD in the place of each maximal invalid part, as the WHATWG Encoding Standard's UTF-8 decoder
// does (Go's own conversion replaces each byte).
func replaceInvalid(b []byte) []byte {
	out := make([]byte, 0, len(b)+16)
	for len(b) > 0 {
		if r, n := utf8.DecodeRune(b); r != utf8.RuneError || n > 1 {
			out, b = append(out, b[:n]...), b[n:]
			continue
		}
		n := 1 // FullRune is false for a valid but incomplete beginning only
		for n < len(b) && !utf8.FullRune(b[:n]) && !utf8.FullRune(b[:n+1]) {
			n++
		}
		out, b = utf8.AppendRune(out, utf8.RuneError), b[n:]
	}
	return out
}
