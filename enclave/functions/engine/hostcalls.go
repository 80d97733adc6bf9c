package engine

import (
	"bytes"
	"context"
	"crypto/rand"
	"time"
	"unicode/utf8"

	"github.com/tetratelabs/wazero/api"
)

// Operations of the host primitive, which is the one function through which the engine's JavaScript side (the prelude)
// calls the host. The numbers must match those in prelude/start.js.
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
	opPart // compiles a part of the prelude on demand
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
	opPast // returns the bundle's legacyFlags
	opKeyVersion
	opCause // returns why the last operation was refused
	opClass // returns the number of an object's class in QuickJS, which no script can change
	opOrder
)

// refusal is the negative number that an operation returns when it fails. prelude/start.js turns each into an exception.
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

// hostCall is one invocation of the host primitive. It reads the arguments from the instance, and creates the result
// there. A script may reach the primitive with arbitrary arguments, so each accessor checks the type and the bounds,
// and none can run script code. An accessor that fails sets badArgs and returns a zero value, so an operation can read
// all its arguments and then check once.
type hostCall struct {
	st        *callState
	ctx       context.Context // the context of the running call
	in        *instance
	js        uint64 // JSContext
	argc      uint32 // the number of arguments
	argv      uint32 // the address of the arguments, which have 8 bytes each
	badArgs   bool   // an argument was missing, had the wrong type, or was out of bounds
	exception value  // jsException if reading an argument made QuickJS throw, otherwise 0

	operands *operands // the arguments and the result if the caller is a WebAssembly module; nil for a script

	op    int32
	cause string // why the operation is refused, for the script's exception
}

// dispatchHost implements the host primitive as a QuickJS C function: (ctx, this, argc, argv) → JSValue.
func dispatchHost(ctx context.Context, _ api.Module, stack []uint64) {
	st := stateOf(ctx)
	if uint32(stack[2]) == patternCall { // the JavaScript engine itself is calling, to compile a regular expression
		st.compilePattern(ctx, stack)
		return
	}
	leave := st.enterHost()
	defer leave()
	c := &hostCall{st: st, ctx: ctx, in: st.in, js: stack[0], argc: uint32(stack[2]), argv: uint32(stack[3])}
	stack[0] = c.performOperation()
}

// performOperation runs the operation whose number is argument 0. It releases the processor during an operation that
// may block.
func (c *hostCall) performOperation() (v value) {
	st := c.st
	op := c.intArg(0)
	c.op = op
	st.operations++
	if st.task != nil && blockingOps[op] {
		st.task.pause()
		if isKVOp(op) {
			st.admission.usedKV = true
		}
		st.deadline.setIdle(true)
		v = c.dispatchOperation(op)
		st.deadline.setIdle(false)
		st.task.resume()
	} else {
		v = c.dispatchOperation(op)
	}
	st.haltIfOverdue() // the operation may have taken long
	st.yieldProcessor()
	return v
}

func isKVOp(op int32) bool {
	return (op >= opKVGet && op <= opKVList) || op == opKVRelease || op == opKVEntries
}

// blockingOps are the operations that may block.
var blockingOps = map[int32]bool{
	opKVGet: true, opKVPut: true, opKVDelete: true, opKVList: true, opKVEntries: true, opKVRelease: true,
	opProjectKey: true, opCodeKey: true, opKeyVersion: true,
	opFetch: true, opRead: true, opWait: true,
}

// allowedWhileLoading are the operations that a bundle may use during its evaluation, in addition to those that
// hostCall.dispatchOperation handles before it consults this map. Their results either depend on nothing outside the
// sandbox, or are random numbers, whose use is recorded: see evaluateBundle.
var allowedWhileLoading = map[int32]bool{
	opTimer: true, opAdvance: true, opRandom: true,
	opDigest: true, opHMAC: true, opSeal: true, opOpen: true, opWebCrypto: true,
}

// dispatchOperation dispatches an operation to its implementation.
func (c *hostCall) dispatchOperation(op int32) value {
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}

	// These operations do not use the Host, and do not advance the script's clock.
	switch op {
	case opLog:
		return c.writeLog()
	case opEncode:
		return c.encodeText()
	case opDecode:
		return c.decodeText()
	case opPart:
		return c.compilePart()
	case opEncoding:
		return c.encodingInfo()
	case opURL:
		return c.parseURL()
	case opURLSet:
		return c.setURL()
	case opLocale:
		return c.runLocale()
	case opOrder:
		return c.compareCommonTexts()
	case opClass:
		return mkInt(int32(c.in.reenter(c.ctx, fnClassID, c.arg(1))))
	case opWorker:
		return c.convertWorkerBody()
	case opCause:
		return c.lastCause()
	case opPast:
		return mkInt(int32(c.st.legacy))
	}

	if c.st.host == nil && !allowedWhileLoading[op] { // there is no Host while a bundle is loading
		return c.refuse(refuseLoading)
	}
	if op != opTimer && op != opAdvance {
		defer c.st.refreshClock()
	}
	switch op {
	case opTimer: // the time that the script has skipped or waited, in milliseconds, capped to fit an int32
		return mkInt(int32(min((c.st.clockSkip+c.st.waited)/time.Millisecond, 1<<31-1)))
	case opAdvance:
		return c.advanceClock()
	case opRandom:
		return c.randomBytes()
	case opKVGet, opKVPut, opKVDelete, opKVList, opKVEntries:
		return c.runKV(op)
	case opProjectKey:
		return c.projectKey()
	case opKeyVersion:
		return c.keyVersion()
	case opCodeKey:
		return c.codeKey()
	case opKVRelease:
		return c.kvRelease()
	case opDigest, opHMAC, opSeal, opOpen:
		return c.runCrypto(op)
	case opWebCrypto:
		return c.webCrypto()
	case opCodec:
		return c.runCodec()
	case opFetch:
		return c.startFetch()
	case opRead:
		return c.startRead()
	case opCancel:
		return c.cancelFetch()
	case opWait:
		return c.awaitFetch()
	case opResult:
		return c.fetchResult()
	case opCaller:
		return c.callerInfo()
	case opSecret:
		return c.readSecret()
	}
	return c.refuse(refuseInvalid)
}

// refuse returns the result of a failed operation, and records the cause for opCause. If QuickJS already has an
// exception pending, that exception takes precedence.
func (c *hostCall) refuse(r refusal) value {
	if c.exception != 0 {
		return c.exception
	}
	c.st.refusalCause = c.cause
	if c.cause == "" && r == refuseQuota {
		c.st.refusalCause = c.st.quotaCause()
	}
	return mkInt(int32(r))
}

// refuseWithHostError records an error of the Host and refuses the operation. The script does not see the error's text.
func (c *hostCall) refuseWithHostError(err error) value {
	if c.st.hostErr == nil {
		c.st.hostErr = err
	}
	return c.refuse(refuseHost)
}

// arg returns argument i as a raw value.
func (c *hostCall) arg(i uint32) value {
	if c.operands != nil {
		return c.operands.arg(i)
	}
	const maxArgs = 64
	if i >= c.argc || c.argc > maxArgs {
		c.badArgs = true
		return jsUndefined
	}
	v, ok := c.in.mem.ReadUint64Le(c.argv + 8*i)
	if !ok {
		c.badArgs = true
		return jsUndefined
	}
	return v
}

// intArg returns argument i, which must be an integer.
func (c *hostCall) intArg(i uint32) int32 {
	v := c.arg(i)
	if tagOf(v) != tagInt {
		c.badArgs = true
		return 0
	}
	return int32(uint32(v))
}

// textArg returns a UTF-8 copy of argument i, which must be a string of at most limit bytes.
func (c *hostCall) textArg(i uint32, limit int) (text []byte) {
	c.withTextArg(i, limit, func(_ uint32, b []byte) { text = append([]byte(nil), b...) })
	return text
}

// withTextArg passes the address and the UTF-8 bytes of argument i to a callback. The argument must be a string of at most
// limit bytes. The bytes are valid only until the callback returns.
func (c *hostCall) withTextArg(i uint32, limit int, use func(p uint32, b []byte)) {
	if c.operands != nil {
		use(0, c.operandBytes(i, limit))
		return
	}
	v := c.arg(i)
	if c.badArgs || (tagOf(v) != tagString && tagOf(v) != tagStringRope) {
		c.badArgs = true
		return
	}
	sp := c.in.sp.Get()
	defer c.in.sp.Set(sp)
	lenPtr := c.reserveScratch(sp)
	const standardUTF8 = 0 // as opposed to CESU-8
	p := uint32(c.in.reenter(c.ctx, fnToCStringLen2, c.js, uint64(lenPtr), v, standardUTF8))
	if p == 0 {
		c.badArgs = true
		c.exception = jsException
		return
	}
	defer c.in.reenter(c.ctx, fnFreeCString, c.js, uint64(p))
	n, ok := c.in.mem.ReadUint32Le(lenPtr)
	b, ok2 := c.in.mem.Read(p, n)
	if !ok || !ok2 {
		c.badArgs = true
		return
	}
	if len(b) > limit {
		c.markOversized(i, len(b), limit)
		return
	}
	use(p, b)
}

// reserveScratch moves the stack pointer down by 16 bytes and returns their address. The running C frames do not use
// that memory. The caller must restore the stack pointer.
func (c *hostCall) reserveScratch(sp uint64) uint32 {
	p := uint32(sp) - 16
	if p < uint32(c.in.stackLow.Get()) {
		c.st.halt(ErrStack)
	}
	c.in.sp.Set(uint64(p))
	return p
}

// bytesArg returns a view of argument i, which must be a Uint8Array of at most limit bytes. The view is valid only until
// the JavaScript engine runs again.
func (c *hostCall) bytesArg(i uint32, limit int) []byte {
	_, b := c.arrayArg(i, limit)
	return b
}

// arrayArg is like bytesArg, but also returns the address of the bytes.
func (c *hostCall) arrayArg(i uint32, limit int) (uint32, []byte) {
	if c.operands != nil {
		return 0, c.operandBytes(i, limit)
	}
	v := c.arg(i)
	if c.badArgs || tagOf(v) != tagObject || uint32(c.in.reenter(c.ctx, fnTypedArrayType, v)) != uint8Array {
		c.badArgs = true
		return 0, nil
	}
	sp := c.in.sp.Get()
	defer c.in.sp.Set(sp)
	lenPtr := c.reserveScratch(sp)
	p := uint32(c.in.reenter(c.ctx, fnGetUint8Array, c.js, uint64(lenPtr), v))
	if p == 0 { // the array is detached or empty
		if uint32(c.in.reenter(c.ctx, fnHasException, c.js)) != 0 {
			c.badArgs = true
			c.exception = jsException
		}
		return 0, nil
	}
	n, ok := c.in.mem.ReadUint32Le(lenPtr)
	b, ok2 := c.in.mem.Read(p, n)
	if !ok || !ok2 {
		c.badArgs = true
		return 0, nil
	}
	if len(b) > limit {
		c.markOversized(i, len(b), limit)
		return 0, nil
	}
	return p, b
}

// newBytes creates a Uint8Array with a copy of b. If memory is exhausted, it returns QuickJS's own exception.
func (c *hostCall) newBytes(b []byte) value { return c.newValue(fnNewUint8ArrayCopy, b) }

// newValue copies b into the instance, and calls the QuickJS constructor fn on the copy. For a module, it stores b as
// the result of the operation instead.
func (c *hostCall) newValue(fn export, b []byte) value {
	if c.operands != nil {
		return c.operands.setAnswer(b)
	}
	p := uint32(c.in.reenter(c.ctx, fnMalloc, uint64(len(b)+1))) // the extra byte avoids malloc(0) if b is empty
	if p == 0 {
		// Make QuickJS raise its own out-of-memory exception, by requesting an array that it cannot allocate either.
		return c.in.reenter(c.ctx, fnNewUint8ArrayCopy, c.js, 0, uint64(uint32(1<<31-1)))
	}
	if !c.in.mem.Write(p, b) {
		c.st.halt(ErrTrap)
	}
	v := c.in.reenter(c.ctx, fn, c.js, uint64(p), uint64(len(b)))
	c.in.reenter(c.ctx, fnFree, uint64(p))
	return v
}

// writeLog implements opLog. The arguments are the log level and the text.
func (c *hostCall) writeLog() value {
	level := c.intArg(1)
	text := c.textArg(2, 4*maxLogLine) // UTF-8 needs up to four bytes per character
	names := [...]string{"debug", "info", "log", "warn", "error"}
	if c.badArgs || level < 0 || int(level) >= len(names) {
		return c.refuse(refuseInvalid)
	}
	c.st.logs.add(names[level], text)
	return jsUndefined
}

// advanceClock implements opAdvance. It moves the script's virtual clock forward by a number of milliseconds.
func (c *hostCall) advanceClock() value {
	ms := c.intArg(1)
	if c.badArgs || ms < 0 || c.st.clockSkip > (1<<31)*time.Millisecond {
		return c.refuse(refuseInvalid)
	}
	c.st.clockSkip += time.Duration(ms) * time.Millisecond
	return jsUndefined
}

// randomBytes implements opRandom. During a load there is no Host, so it uses crypto/rand and records that the bundle
// drew random numbers.
func (c *hostCall) randomBytes() value {
	n := c.intArg(1)
	if c.badArgs || n < 1 || n > maxRandom {
		return c.refuse(refuseInvalid)
	}
	b := make([]byte, n)
	if c.st.host == nil {
		c.st.drewRandom = true
		_, _ = rand.Read(b) // it never fails
		return c.newBytes(b)
	}
	if err := c.st.host.Random(b); err != nil {
		return c.refuseWithHostError(err)
	}
	return c.newBytes(b)
}

func (c *hostCall) projectKey() value {
	if !c.st.chargeHostCall(0) {
		return c.refuse(refuseQuota)
	}
	k, err := c.st.host.ProjectKey(c.st.ctx)
	if err != nil {
		return c.refuseWithHostError(err)
	}
	defer clear(k)
	return c.newBytes(k)
}

// encodeText implements opEncode. It converts a string to UTF-8 bytes.
func (c *hostCall) encodeText() (v value) {
	c.withTextArg(1, maxCodec, func(p uint32, b []byte) {
		v = c.in.reenter(c.ctx, fnNewUint8ArrayCopy, c.js, uint64(p), uint64(len(b)))
	})
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	return v
}

// decodeText implements opDecode. It converts bytes to a string. Argument 2 says whether invalid input is an error, and
// the optional argument 3 names an encoding other than UTF-8.
func (c *hostCall) decodeText() value {
	p, b := c.arrayArg(1, maxCodec)
	fatal := c.intArg(2)
	switch {
	case c.badArgs:
		return c.refuse(refuseLarge)
	case c.arg(3) != jsUndefined:
		return c.decodeAs(bytes.Clone(b), fatal != 0) // clone, because an allocation in the instance invalidates the view
	case utf8.Valid(b):
		return c.in.reenter(c.ctx, fnNewStringLen, c.js, uint64(p), uint64(len(b)))
	case fatal != 0:
		return c.refuse(refuseUTF8)
	}
	return c.newValue(fnNewStringLen, replaceInvalid(b))
}

// replaceInvalid replaces each maximal invalid subsequence with U+FFFD, as the UTF-8 decoder of the WHATWG Encoding
// Standard does. Go's own conversion would replace each byte separately.
func replaceInvalid(b []byte) []byte {
	out := make([]byte, 0, len(b)+16)
	for len(b) > 0 {
		if r, n := utf8.DecodeRune(b); r != utf8.RuneError || n > 1 { // valid, which includes an encoded U+FFFD
			out = append(out, b[:n]...)
			b = b[n:]
			continue
		}
		// Find the longest valid but incomplete prefix. FullRune is false only for such prefixes.
		n := 1
		for n < len(b) && !utf8.FullRune(b[:n]) && !utf8.FullRune(b[:n+1]) {
			n++
		}
		out = utf8.AppendRune(out, utf8.RuneError)
		b = b[n:]
	}
	return out
}
