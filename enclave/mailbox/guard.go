package mailbox

import (
	"errors"
	"fmt"
	"path"
	"runtime"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
)

// appPanic is a panic of one of the app's functions.
type appPanic struct{ kind, at string }

func (p *appPanic) Error() string { return fmt.Sprintf("a panic with %s at %s", p.kind, p.at) }

// guarded runs one of the app's functions. A panic becomes an error: web servers log its text, which may quote the letter.
func guarded(run func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = &appPanic{fmt.Sprintf("%T", v), raised()}
		}
	}()
	return run()
}

// raised returns the place in the code that raised the panic under way.
func raised() string {
	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for begun := false; ; {
		f, more := frames.Next()
		if begun && !strings.HasPrefix(f.Function, "runtime.") {
			return fmt.Sprintf("%s:%d", path.Base(f.File), f.Line)
		}
		begun = begun || f.Function == "runtime.gopanic"
		if !more {
			return "an unknown location"
		}
	}
}

// forHost is what the log says of an error: of one of the app's only the types that it consists of, and what ails the store.
func forHost(err error) string {
	app, ok := errors.AsType[appError](err)
	if !ok {
		return err.Error()
	}
	if p, ok := errors.AsType[*appPanic](app); ok {
		return p.Error()
	}
	var kinds []string
	for err = app.error; err != nil; err = errors.Unwrap(err) {
		kinds = append(kinds, fmt.Sprintf("%T", err))
	}
	text := "the app's " + strings.Join(kinds, " of ")
	for _, known := range []error{persist.ErrTooLarge, persist.ErrFailed, persist.ErrCorrupt, persist.ErrRolledBack, persist.ErrClosed} {
		if errors.Is(app, known) {
			text += ": " + known.Error()
		}
	}
	return text
}
