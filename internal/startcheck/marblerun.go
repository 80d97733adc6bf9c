package startcheck

import (
	"errors"
	"os"
	"sync/atomic"
)

// marbleMarker is the variable with which 'ego marblerun' selects that way of starting. EGo passes it on to the program. The
// Coordinator can overwrite it, even with an empty value, but cannot remove it. So only its presence counts.
const marbleMarker = "EDG_EGO_PREMAIN"

// ErrMarbleRun means that the program was started with 'ego marblerun'.
var ErrMarbleRun = errors.New("this program was started with 'ego marblerun', which lets the host choose its environment and files: " +
	"start it with 'ego run', and without the variable " + marbleMarker)

var (
	// markedAtStart remembers the marker for a program that later clears its environment.
	markedAtStart    = hasMarbleMarker()
	marbleRunAllowed atomic.Bool
)

func hasMarbleMarker() bool {
	_, present := os.LookupEnv(marbleMarker)
	return present
}

// AllowMarbleRunUnsafe turns the check of MarbleRun off for the whole process. No daemon calls it.
func AllowMarbleRunUnsafe() { marbleRunAllowed.Store(true) }

// MarbleRun returns ErrMarbleRun if the program was started with 'ego marblerun'.
func MarbleRun() error {
	isMarble := markedAtStart || hasMarbleMarker()
	if isMarble && !marbleRunAllowed.Load() {
		return ErrMarbleRun
	}
	return nil
}
