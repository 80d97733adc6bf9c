package engine

import (
	"context"
	"maps"
	"slices"
	"strings"
)

// partGlobals has the parts of the prelude that are built on first use, prelude/parts/NAME.js, with the globals of each. A
// snapshot is copied for each call, so it holds only what its bundle names.
var partGlobals = map[string][]string{
	"url":   {"URL", "URLSearchParams"},
	"event": {"Event", "CustomEvent", "EventTarget", "AbortSignal", "AbortController"},
	"stream": {"ReadableStream", "ReadableStreamDefaultReader", "ReadableStreamDefaultController", "WritableStream",
		"WritableStreamDefaultWriter", "WritableStreamDefaultController", "TransformStream", "TransformStreamDefaultController",
		"CountQueuingStrategy", "ByteLengthQueuingStrategy", "TextEncoderStream", "TextDecoderStream"},
	"form":         {"Blob", "File", "FormData"},
	"fetch":        {"fetch", "Headers", "Request", "Response"},
	"subtle":       {"CryptoKey"},
	"compression":  {"CompressionStream", "DecompressionStream"},
	"locale":       {}, // of methods
	"later":        {},
	"worker":       {"ClavigerWorker"},
	"namespace":    {},
	"workerstream": {}, // only workers have its globals
}

// partOf is the part of each global.
var partOf = func() map[string]string {
	of := map[string]string{}
	for part, globals := range partGlobals {
		for _, name := range globals {
			of[name] = part
		}
	}
	of["subtle"] = "subtle" // of crypto
	for _, name := range []string{"IdentityTransformStream", "FixedLengthStream", "DigestStream"} {
		of[name] = "stream" // the larger part below workerstream
	}
	return of
}()

// partsIn returns the parts that a bundle names, sorted. Names in comments and texts count too: that costs some memory.
func partsIn(code []byte) []string {
	found := map[string]bool{}
	for i := 0; i < len(code); i++ {
		if !isNamePart(code[i]) {
			continue
		}
		start := i
		for i < len(code) && isNamePart(code[i]) {
			i++
		}
		if part, ok := partOf[string(code[start:i])]; ok {
			found[part] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

func isNamePart(c byte) bool {
	return ('a' <= c|0x20 && c|0x20 <= 'z') || ('0' <= c && c <= '9') || c == '_' || c == '$'
}

// buildParts makes parts before a bundle runs, so that its calls find them made.
func (st *state) buildParts(ctx context.Context, env *environment, parts []string) error {
	if len(parts) == 0 {
		return nil
	}
	var code strings.Builder
	for _, name := range parts {
		code.WriteString("void " + partGlobals[name][0] + ";")
	}
	_, err := st.in.eval(ctx, env, []byte(code.String()), "prelude", evalGlobal)
	return err
}

// part compiles one part and returns its function. Evaluating the text makes that function and runs nothing else, so it may
// happen inside a host call.
func (c *hostCall) part() value {
	name := string(c.text(1, 32))
	if _, ok := partGlobals[name]; c.bad || !ok {
		return c.refuse(refuseInvalid)
	}
	file, err := preludeFiles.ReadFile("prelude/parts/" + name + ".js")
	if err != nil {
		return c.refuse(refuseInvalid)
	}
	source := "(function (lib) { 'use strict';\n" + string(file) + "})"
	const fileName = "prelude\x00"
	p := uint32(c.in.reenter(c.ctx, fnMalloc, uint64(len(fileName)+len(source)+1)))
	if p == 0 {
		return c.refuse(refuseLarge)
	}
	if !c.in.mem.Write(p, []byte(fileName+source+"\x00")) {
		c.st.halt(ErrTrap)
	}
	v := c.in.reenter(c.ctx, fnEval, c.js, uint64(p)+uint64(len(fileName)), uint64(len(source)), uint64(p), evalGlobal)
	c.in.reenter(c.ctx, fnFree, uint64(p))
	return v
}
