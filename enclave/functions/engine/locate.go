package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sort"
	"unicode/utf8"
)

// locateSyntaxError adds a line and column to a syntax error for which QuickJS reports none, which happens for invalid
// regular expressions. It does a binary search for the shortest prefix of the code that causes the same error. That
// prefix ends with the invalid expression.
func (st *callState) locateSyntaxError(ctx context.Context, env *environment, code []byte, e *ScriptError) {
	if _, _, ok := Place(e.Stack); ok || e.Name != "SyntaxError" {
		return
	}
	failed := false // a compilation was aborted, for example at the deadline
	end := sort.Search(len(code)+1, func(n int) bool {
		if failed {
			return true
		}
		_, err := st.in.eval(ctx, env, code[:n], "bundle", evalModule|evalCompileOnly)
		if err == nil {
			return false
		}
		if !errors.Is(err, errException) {
			failed = true
			return true
		}
		script, ok := errors.AsType[*ScriptError](st.explainFailure(ctx, env, err))
		failed = !ok
		return failed || (script.Stack == e.Stack && script.Message == e.Message)
	})
	if failed || end > len(code) { // if no prefix causes the error, the script threw it at run time
		return
	}
	before := code[:max(0, end-1)]
	line := bytes.Count(before, []byte("\n")) + 1
	column := utf8.RuneCount(before[bytes.LastIndexByte(before, '\n')+1:]) + 1
	e.Stack = fmt.Sprintf("    at bundle:%d:%d", line, column)
}
