package mailbox

import (
	"errors"
	"fmt"
	"path"
	"runtime"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
)

// appPanic describes a panic in one of the app's functions, without the panic's value.
type appPanic struct{ valueType, location string }

func (p *appPanic) Error() string {
	return fmt.Sprintf("a panic with %s at %s", p.valueType, p.location)
}

// callRecovering calls one of the app's functions, and turns a panic into an error. Otherwise the web server would log the
// panic's text, which may quote the message.
func callRecovering(run func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = &appPanic{fmt.Sprintf("%T", v), panicLocation()}
		}
	}()
	return run()
}

// panicLocation returns the file and line that raised the current panic. That is the first frame after runtime.gopanic that is
// not in package runtime. It must be called from a deferred function.
func panicLocation() string {
	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	pastPanic := false
	for {
		f, more := frames.Next()
		if pastPanic && !strings.HasPrefix(f.Function, "runtime.") {
			return fmt.Sprintf("%s:%d", path.Base(f.File), f.Line)
		}
		pastPanic = pastPanic || f.Function == "runtime.gopanic"
		if !more {
			return "an unknown location"
		}
	}
}

// redactForLog returns a description of err that the host may read. For an error of the app, whose text may quote the message,
// it gives only the types in the error's chain, and any well-known error of the store that it wraps.
func redactForLog(err error) string {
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
