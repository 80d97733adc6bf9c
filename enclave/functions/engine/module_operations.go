package engine

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"math"
	"strconv"
	"strings"
)

// userImports are the functions of extism:host/user. Most are the operations of scripts, with their rules and limits.
var userImports = map[string]hostFunction{
	"kv_get": operation(opKVGet, "b"), "kv_put": operation(opKVPut, "bb"), "kv_put_until": operation(opKVPut, "bbt"),
	"kv_delete": operation(opKVDelete, "b"), "kv_release": operation(opKVRelease, "bb"),
	"kv_list": {"III", "I", func(g *guest, s []uint64) {
		s[0] = g.answer(g.perform(opKVList, g.block(s[0]), asInt32(s[2]), g.block(s[1])))
	}},
	"project_key": operation(opProjectKey, ""), "code_key": operation(opCodeKey, ""),
	"key_version": operation(opKeyVersion, "", int32(0)),
	"project_key_at": {"I", "I", func(g *guest, s []uint64) {
		s[0] = g.answer(g.perform(opKeyVersion, cmp.Or(asInt32(s[0]), -1))) // versions begin at 1
	}},
	"secret_names": operation(opSecret, ""),
	"caller":       operation(opCaller, "", int32(0)), "schedule": operation(opCaller, "", int32(1)),
	"fetch_start": operation(opFetch, "bo"), "fetch_read": operation(opRead, "n"), "fetch_cancel": operation(opCancel, "n"),
	"fetch_wait": operation(opWait, "n"), "fetch_result": operation(opResult, ""),

	"block_from": {"II", "I", func(g *guest, s []uint64) {
		s[0] = g.give(g.part(g.memory(), s[0], s[1]))
	}},
	"block_to": {"II", "I", func(g *guest, s []uint64) {
		g.st.pause()
		data := g.block(s[0])
		s[0] = uint64(copy(g.part(g.memory(), s[1], uint64(len(data))), data))
	}},
	"function_name": {"", "I", func(g *guest, s []uint64) { s[0] = g.give([]byte(g.function)) }},
	"last_error":    {"", "I", func(g *guest, s []uint64) { s[0] = g.give([]byte(g.refusal)) }},
	"throw": {"III", "I", func(g *guest, s []uint64) {
		g.thrown = &ScriptError{Name: g.text(s[0], maxErrorName), Message: g.text(s[1], maxErrorMessage), Stack: g.text(s[2], maxErrorStack)}
		s[0] = 0
	}},
	"ignore_random": {"I", "I", func(g *guest, s []uint64) { g.ignoreRandom, s[0] = s[0] != 0, 0 }},
}

// operation makes an import of an operation. Each letter is a parameter: b a block, o a block or none, n a number, t a time. The fixed
// operands follow them.
func operation(op int32, letters string, fixed ...any) hostFunction {
	return hostFunction{strings.Repeat("I", len(letters)), "I", func(g *guest, s []uint64) {
		var args []any
		for i, letter := range letters {
			switch letter {
			case 'b':
				args = append(args, g.block(s[i]))
			case 'o':
				args = append(args, g.optional(s[i]))
			case 'n':
				args = append(args, asInt32(s[i]))
			case 't':
				args = append(args, strconv.AppendInt(nil, int64(s[i]), 10))
			}
		}
		s[0] = g.answer(g.perform(op, append(args, fixed...)...))
	}}
}

func asInt32(v uint64) int32 { return int32(max(math.MinInt32, min(math.MaxInt32, int64(v)))) }

func (g *guest) optional(address uint64) any {
	if address == 0 {
		return nil
	}
	return g.block(address)
}

// answer is what an import returns: a block, a number, or -1 for a refusal.
func (g *guest) answer(number uint32, data []byte, ok bool) uint64 {
	switch {
	case !ok:
		return math.MaxUint64
	case data != nil:
		defer clear(data)
		return g.give(data)
	}
	return uint64(number)
}

// operands are the arguments and the answer of an operation that a module performs. A hostCall reads them in place of JavaScript's values.
type operands struct {
	args   []any // the operation, then int32, []byte or nil
	answer []byte
}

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

// jsObject stands for the bytes of an argument or an answer.
const jsObject = value(math.MaxUint32) << 32

// operand returns an argument of at most limit bytes.
func (c *hostCall) operand(i uint32, limit int) []byte {
	if c.bad = c.bad || c.arg(i) != jsObject; c.bad {
		return nil
	}
	data := c.operands.args[i].([]byte)
	if len(data) > limit {
		c.oversize(i, len(data), limit)
		return nil
	}
	return data
}

// give keeps a copy of the answer.
func (o *operands) give(data []byte) value {
	o.answer = append([]byte{}, data...)
	return jsObject
}

var refusalTexts = map[refusal]string{
	refuseLoading: "host calls are off while a module starts: call this from inside a function",
	refuseLarge:   "too large",
	refuseHost:    "the host could not do it",
	refuseNoFetch: "fetch failed: this function host has no way out",
}

// perform runs an operation, which answers with a number or with data. A refusal ends the call, unless the module handles refusals.
func (g *guest) perform(op int32, args ...any) (number uint32, data []byte, ok bool) {
	st, o := g.st, &operands{args: append([]any{op}, args...)}
	fetchFailed := op == opResult && st.ended.err != nil && !errors.Is(st.ended.err, io.EOF)
	v := (&hostCall{st: st, ctx: g.ctx, in: st.in, operands: o, argc: uint32(len(o.args))}).perform()
	switch {
	case tagOf(v) == tagInt && int32(v) < 0:
		g.refusal = cmp.Or(st.cause, refusalTexts[refusal(v)], "invalid argument")
	case fetchFailed:
		var failure struct{ Reason string }
		_ = json.Unmarshal(o.answer, &failure) // the engine's own
		g.refusal = "fetch failed: " + failure.Reason
	default:
		return uint32(v), o.answer, true
	}
	if !g.module.catches {
		st.halt(&ScriptError{Name: "Error", Message: clip(g.refusal, maxErrorMessage), cause: st.hostCause()})
	}
	return 0, nil, false
}
