package engine

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/engine/pattern"
)

// patternCall is the number of arguments by which the compiler of regular expressions calls the host (package jsmodule). No call of a
// script has as many.
const patternCall = 1<<32 - 1

// Flags of libregexp.h.
const (
	regexpIgnoreCase = 1 << 1
	regexpMultiline  = 1 << 2
	regexpDotAll     = 1 << 3
	regexpUnicode    = 1 << 4
	regexpSets       = 1 << 8
)

// compilePattern is called with (ctx, flags, patternCall, pointer to text and length) and returns the text to compile, whose length it
// puts in the place of the old one. What cannot be translated becomes a text that the compiler refuses.
func (st *state) compilePattern(ctx context.Context, stack []uint64) {
	js, flags, at := stack[0], stack[1], uint32(stack[3])
	text, _ := st.in.mem.ReadUint32Le(at)
	stack[0] = uint64(text)
	n, _ := st.in.mem.ReadUint32Le(at + 4)
	old, ok := st.in.mem.Read(text, n)
	if !ok {
		st.halt(ErrTrap)
	}
	translated, err := pattern.Translate(old, pattern.Flags{
		IgnoreCase: flags&regexpIgnoreCase != 0, Multiline: flags&regexpMultiline != 0, DotAll: flags&regexpDotAll != 0,
		Unicode: flags&regexpUnicode != 0, Sets: flags&regexpSets != 0,
	})
	if err != nil {
		translated = []byte("(?")
	}
	if len(translated) == len(old) && (len(old) == 0 || &translated[0] == &old[0]) {
		return
	}
	if st.inHost { // the prelude's own parts
		st.halt(ErrTrap)
	}
	st.pause() // the work is the call's
	leave := st.enterHost()
	defer leave()
	p := uint32(st.in.reenter(ctx, fnMalloc, uint64(len(translated)+1)))
	if p == 0 || !st.in.mem.Write(p, append(translated, 0)) {
		st.halt(ErrMemory)
	}
	s := st.in.reenter(ctx, fnNewStringLen, js, uint64(p), uint64(len(translated)))
	st.in.reenter(ctx, fnFree, uint64(p))
	if tagOf(s) == tagException {
		st.halt(ErrMemory)
	}
	fresh := st.in.reenter(ctx, fnToCStringLen2, js, uint64(at+4), s, 0)
	st.in.reenter(ctx, fnFreeValue, js, s)
	if uint32(fresh) == 0 {
		st.halt(ErrMemory)
	}
	st.in.reenter(ctx, fnFreeCString, js, uint64(text))
	stack[0] = uint64(uint32(fresh))
}
