package engine

import (
	"context"
	"maps"
	"slices"
	"strings"
)

// partGlobals maps each part of the prelude, which is the engine's own JavaScript code, to the globals that it defines. A
// part is a file prelude/parts/NAME.js that is built only when needed. A program's snapshot is copied for every call, so it
// contains only the parts that its bundle mentions.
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
	"locale":       {}, // implements methods of built-in objects
	"fields":       {},
	"later":        {},
	"worker":       {"ClavigerWorker"},
	"namespace":    {},
	"workerstream": {}, // its globals exist only in workers
}

// partOf maps a name in a bundle's source to the part that is built in advance if the name occurs.
var partOf = func() map[string]string {
	of := map[string]string{}
	for part, globals := range partGlobals {
		for _, name := range globals {
			of[name] = part
		}
	}
	of["subtle"] = "subtle" // as in crypto.subtle
	for _, name := range []string{"IdentityTransformStream", "FixedLengthStream", "DigestStream"} {
		of[name] = "stream" // workerstream defines these, but it builds on stream, which is larger
	}
	return of
}()

// partsIn returns the sorted names of the parts whose globals a bundle mentions. A mention in a comment or a string counts
// too, which only costs some memory.
func partsIn(code []byte) []string {
	found := map[string]bool{}
	for i := 0; i < len(code); i++ {
		if !isIdentifierByte(code[i]) {
			continue
		}
		start := i
		for i < len(code) && isIdentifierByte(code[i]) {
			i++
		}
		if part, ok := partOf[string(code[start:i])]; ok {
			found[part] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// isIdentifierByte reports whether c is an ASCII character that can occur in a JavaScript identifier.
func isIdentifierByte(c byte) bool {
	isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
	isDigit := '0' <= c && c <= '9'
	return isLetter || isDigit || c == '_' || c == '$'
}

// buildParts builds parts of the prelude before the bundle runs, so that they are in the snapshot. Reading any global of a
// part builds it.
func (st *callState) buildParts(ctx context.Context, env *environment, parts []string) error {
	if len(parts) == 0 {
		return nil
	}
	var code strings.Builder
	for _, name := range parts {
		code.WriteString("void " + partGlobals[name][0] + ";") // read the part's first global; partsIn returns only parts that have one
	}
	_, err := st.in.eval(ctx, env, []byte(code.String()), "prelude", evalGlobal)
	return err
}

// compilePart implements opPart. It compiles the part whose name is argument 1, and returns it as a function.
// Evaluating the source only creates that function and runs no script code, so it is safe inside a host call.
func (c *hostCall) compilePart() value {
	const maxNameBytes = 32
	name := string(c.textArg(1, maxNameBytes))
	if _, ok := partGlobals[name]; c.badArgs || !ok {
		return c.refuse(refuseInvalid)
	}
	file, err := preludeFiles.ReadFile("prelude/parts/" + name + ".js")
	if err != nil {
		return c.refuse(refuseInvalid)
	}
	source := "(function (lib) { 'use strict';\n" + string(file) + "})"
	const fileName = "prelude\x00"
	// One allocation holds the file name and then the source, each terminated by a zero byte.
	p := uint32(c.in.reenter(c.ctx, fnMalloc, uint64(len(fileName)+len(source)+1)))
	if p == 0 {
		return c.refuse(refuseLarge)
	}
	if !c.in.mem.Write(p, []byte(fileName+source+"\x00")) {
		c.st.halt(ErrTrap)
	}
	sourceAt := uint64(p) + uint64(len(fileName))
	v := c.in.reenter(c.ctx, fnEval, c.js, sourceAt, uint64(len(source)), uint64(p), evalGlobal)
	c.in.reenter(c.ctx, fnFree, uint64(p))
	return v
}
