package engine

import (
	"cmp"
	"encoding/json"
	"math"
	"strconv"
	"strings"
)

// userImports are the functions of the import module extism:host/user. Most of them run the same operations as scripts
// do, with the same rules and limits. docs/reference/webassembly.md describes their parameters.
//
// Data is passed in blocks of Extism's host memory. The letters in an operationImport describe the parameters: b is a
// block, o an optional block, n a number and t a time. The other entries spell out a hostFunction: I stands for an i64,
// and the stack s holds the parameters and then the result.
var userImports = map[string]hostFunction{
	"kv_get":       operationImport(opKVGet, "b"),
	"kv_put":       operationImport(opKVPut, "bb"),
	"kv_put_until": operationImport(opKVPut, "bbt"),
	"kv_delete":    operationImport(opKVDelete, "b"),
	"kv_release":   operationImport(opKVRelease, "bb"),
	"kv_list": {"III", "I", func(g *guest, s []uint64) {
		prefix := g.blockAt(s[0])
		cursor := g.blockAt(s[1])
		limit := asInt32(s[2])
		s[0] = g.importResult(g.performOperation(opKVList, prefix, limit, cursor))
	}},

	"project_key": operationImport(opProjectKey, ""),
	"code_key":    operationImport(opCodeKey, ""),
	"key_version": operationImport(opKeyVersion, "", int32(0)), // version 0 asks for the number of the newest version
	"project_key_at": {"I", "I", func(g *guest, s []uint64) {
		// Versions start at 1. The operation would treat 0 as a request for the number of the newest version, so replace 0
		// with the invalid version -1.
		version := cmp.Or(asInt32(s[0]), -1)
		s[0] = g.importResult(g.performOperation(opKeyVersion, version))
	}},
	"secret_names": operationImport(opSecret, ""),
	// The fixed operand of opCaller selects the caller (0) or the schedule (1).
	"caller":   operationImport(opCaller, "", int32(0)),
	"schedule": operationImport(opCaller, "", int32(1)),

	"fetch_start":  operationImport(opFetch, "bo"),
	"fetch_read":   operationImport(opRead, "n"),
	"fetch_cancel": operationImport(opCancel, "n"),
	"fetch_wait":   operationImport(opWait, "n"),
	"fetch_result": operationImport(opResult, ""),

	"block_from": {"II", "I", func(g *guest, s []uint64) {
		s[0] = g.newBlock(g.checkedSlice(g.visibleMemory(), s[0], s[1]))
	}},
	"block_to": {"II", "I", func(g *guest, s []uint64) {
		g.st.checkpoint()
		data := g.blockAt(s[0])
		target := g.checkedSlice(g.visibleMemory(), s[1], uint64(len(data)))
		s[0] = uint64(copy(target, data))
	}},
	"function_name": {"", "I", func(g *guest, s []uint64) { s[0] = g.newBlock([]byte(g.function)) }},
	"last_error":    {"", "I", func(g *guest, s []uint64) { s[0] = g.newBlock([]byte(g.refusal)) }},
	"throw": {"III", "I", func(g *guest, s []uint64) {
		g.thrown = &ScriptError{
			Name:    g.blockText(s[0], maxErrorName),
			Message: g.blockText(s[1], maxErrorMessage),
			Stack:   g.blockText(s[2], maxErrorStack),
		}
		s[0] = 0
	}},
	"ignore_random": {"I", "I", func(g *guest, s []uint64) {
		g.ignoreRandom = s[0] != 0
		s[0] = 0
	}},
}

// operationImport returns an import that performs the operation op. Each letter describes one parameter: b is a block, o
// is an optional block, n is a number, and t is a Unix time in milliseconds. Any fixed operands are passed after these
// parameters.
func operationImport(op int32, letters string, fixed ...any) hostFunction {
	return hostFunction{strings.Repeat("I", len(letters)), "I", func(g *guest, s []uint64) {
		var args []any
		for i, letter := range letters {
			switch letter {
			case 'b':
				args = append(args, g.blockAt(s[i]))
			case 'o':
				args = append(args, g.optionalBlock(s[i]))
			case 'n':
				args = append(args, asInt32(s[i]))
			case 't':
				args = append(args, strconv.AppendInt(nil, int64(s[i]), 10))
			}
		}
		s[0] = g.importResult(g.performOperation(op, append(args, fixed...)...))
	}}
}

// asInt32 interprets v as an i64, and clamps it to the range of an int32.
func asInt32(v uint64) int32 { return int32(max(math.MinInt32, min(math.MaxInt32, int64(v)))) }

// optionalBlock returns the block at address as an operand, or an untyped nil for address 0.
func (g *guest) optionalBlock(address uint64) any {
	if address == 0 {
		return nil
	}
	return g.blockAt(address)
}

// importResult converts the results of performOperation into the return value of an import. That is the address of a
// new block, a number, or -1 for a refusal.
func (g *guest) importResult(number uint32, data []byte, ok bool) uint64 {
	switch {
	case !ok:
		return math.MaxUint64 // -1 as an i64
	case data != nil:
		defer clear(data)
		return g.newBlock(data)
	}
	return uint64(number)
}

// operands holds the arguments and the result of an operation that a module performs. A hostCall uses them instead of
// JavaScript values.
type operands struct {
	args   []any // the number of the operation, followed by values of type int32 or []byte, or nil
	answer []byte
}

// arg returns the JavaScript value that represents argument i.
func (o *operands) arg(i uint32) value {
	if int(i) < len(o.args) {
		switch v := o.args[i].(type) {
		case int32:
			return mkInt(v)
		case []byte:
			return jsObject
		}
	}
	return jsUndefined
}

// jsObject is the placeholder value for an argument or a result that consists of bytes. Its tag is tagObject (-1).
const jsObject = value(math.MaxUint32) << 32

// operandBytes returns argument i of a module's operation, which must be a block of at most limit bytes.
func (c *hostCall) operandBytes(i uint32, limit int) []byte {
	if c.badArgs || c.arg(i) != jsObject {
		c.badArgs = true
		return nil
	}
	data := c.operands.args[i].([]byte)
	if len(data) > limit {
		c.markOversized(i, len(data), limit)
		return nil
	}
	return data
}

// setAnswer stores a copy of data as the result of the operation, and returns its placeholder.
func (o *operands) setAnswer(data []byte) value {
	o.answer = append([]byte{}, data...)
	return jsObject
}

// refusalTexts are a module's error messages for refusals that have no more specific cause.
var refusalTexts = map[refusal]string{
	refuseLoading: "host calls are off while a module starts: call this from inside a function",
	refuseLarge:   "too large",
	refuseHost:    "the host could not do it",
	refuseNoFetch: "fetch failed: this function host has no way out",
}

// performOperation runs an operation for a module, and returns its result, which is a number or data. A refusal or a
// failed fetch ends the call, unless the module handles refusals itself.
func (g *guest) performOperation(op int32, args ...any) (number uint32, data []byte, ok bool) {
	st := g.st
	o := &operands{args: append([]any{op}, args...)}
	// Check this before the operation runs, because opResult clears st.completed.
	fetchFailed := op == opResult && st.completed.err != nil && !st.completed.isEndOfBody()
	c := &hostCall{st: st, ctx: g.ctx, in: st.in, operands: o, argc: uint32(len(o.args))}
	v := c.performOperation()
	switch {
	case tagOf(v) == tagInt && int32(v) < 0: // a refusal
		g.refusal = cmp.Or(st.refusalCause, refusalTexts[refusal(v)], "invalid argument")
	case fetchFailed:
		var failure struct{ Reason string }
		_ = json.Unmarshal(o.answer, &failure) // the engine produced this JSON itself
		g.refusal = "fetch failed: " + failure.Reason
	default:
		return uint32(v), o.answer, true
	}
	if !g.module.handlesRefusals {
		st.halt(&ScriptError{Name: "Error", Message: truncateText(g.refusal, maxErrorMessage), cause: st.hostCause()})
	}
	return 0, nil, false
}
