package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sort"
	"unicode/utf8"
)

// locate gives a syntax error of a bundle its place where the JavaScript engine has none: faults in regular expressions. The
// shortest beginning of the code that has the fault ends with the expression.
func (st *state) locate(ctx context.Context, env *environment, code []byte, e *ScriptError) {
	if _, _, ok := Place(e.Stack); ok || e.Name != "SyntaxError" {
		return
	}
	failed := false // the time may be over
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
		script, ok := errors.AsType[*ScriptError](st.explain(ctx, env, err))
		failed = !ok
		return failed || (script.Stack == e.Stack && script.Message == e.Message)
	})
	if failed || end > len(code) { // thrown by the script itself
		return
	}
	before := code[:max(0, end-1)]
	line := bytes.Count(before, []byte("\n")) + 1
	column := utf8.RuneCount(before[bytes.LastIndexByte(before, '\n')+1:]) + 1
	e.Stack = fmt.Sprintf("    at bundle:%d:%d", line, column)
}
