package engine

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/internal/pattern"
)

// patternCall is a special argument count. It tells the host that the call comes from QuickJS's regular expression compiler,
// into which package jsmodule has patched it. No call from a script can have that many arguments.
const patternCall = 1<<32 - 1

// Flags of libregexp.h.
const (
	regexpIgnoreCase = 1 << 1
	regexpMultiline  = 1 << 2
	regexpDotAll     = 1 << 3
	regexpUnicode    = 1 << 4
	regexpSets       = 1 << 8
)

// compilePattern translates newer regular expression syntax into syntax that QuickJS can compile. The stack holds (ctx,
// flags, patternCall, argv), where argv points to the address and the length of the pattern. The function returns the
// address of the pattern to compile, and overwrites the length. A pattern that cannot be translated is replaced with an
// invalid one, so that QuickJS throws a syntax error.
func (st *callState) compilePattern(ctx context.Context, stack []uint64) {
	js := stack[0]
	flags := stack[1]
	argv := uint32(stack[3])
	text, _ := st.in.mem.ReadUint32Le(argv)
	stack[0] = uint64(text) // by default, QuickJS compiles the original
	n, _ := st.in.mem.ReadUint32Le(argv + 4)
	old, ok := st.in.mem.Read(text, n)
	if !ok {
		st.halt(ErrTrap)
	}
	translated, err := pattern.Translate(old, pattern.Flags{
		IgnoreCase: flags&regexpIgnoreCase != 0,
		Multiline:  flags&regexpMultiline != 0,
		DotAll:     flags&regexpDotAll != 0,
		Unicode:    flags&regexpUnicode != 0,
		Sets:       flags&regexpSets != 0,
	})
	if err != nil {
		translated = []byte("(?")
	}
	unchanged := len(translated) == len(old) && (len(old) == 0 || &translated[0] == &old[0])
	if unchanged {
		return
	}
	if st.inHost { // a host call compiles only the engine's own JavaScript, which needs no translation
		st.halt(ErrTrap)
	}
	st.checkpoint() // the translation counts as the call's own time

	// Replace the original with a C string that QuickJS owns, because QuickJS frees it after compiling.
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
	fresh := st.in.reenter(ctx, fnToCStringLen2, js, uint64(argv+4), s, 0)
	st.in.reenter(ctx, fnFreeValue, js, s)
	if uint32(fresh) == 0 {
		st.halt(ErrMemory)
	}
	st.in.reenter(ctx, fnFreeCString, js, uint64(text))
	stack[0] = uint64(uint32(fresh))
}
