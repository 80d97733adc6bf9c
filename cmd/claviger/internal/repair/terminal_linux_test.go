package repair

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// openTerminal returns a pseudo-terminal, and the file through which the test types into it.
func openTerminal(t *testing.T) (terminal, keyboard *os.File) {
	keyboard = must(os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0))
	t.Cleanup(func() { keyboard.Close() })
	panicOnError(unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number := must(unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN))
	terminal = must(os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0))
	t.Cleanup(func() { terminal.Close() })
	return terminal, keyboard
}

// At a terminal, the repair asks about an uncertain statement. Only the full word "repeat" makes it sign.
func TestQuestionsAtATerminal(t *testing.T) {
	testtier.Long(t)
	terminal, keyboard := openTerminal(t)
	withoutClosing(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(true, func() { s.mustRun("key rotate acme/shop --key alice") })
		s.stdin = terminal
		for i, typed := range []string{"y\n\n", "repeat\n"} {
			must(keyboard.WriteString(typed))
			s.mustRun("repair acme/shop"+bothKeys, "reached its threshold", "Type 'repeat' or 'skip' for this statement of acme/shop")
			if got := s.readPolicy().Counter; got != uint64(i+1) {
				s.t.Errorf("after typing %q, the key version is %d, want %d", typed, got, i+1)
			}
		}
	})
}

func TestReopeningAtATerminalNeedsAYes(t *testing.T) {
	testtier.Long(t)
	terminal, keyboard := openTerminal(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(true, func() { s.mustRun("cluster team late --member alice.pub --key operator") })
		s.stdin = terminal

		must(keyboard.WriteString("no\n"))
		s.expectExit(1, "repair acme/shop"+bothKeys, "The reopening of acme/shop puts this in force", "the reopening was not signed")
		s.expectKeys("after a no", false, false)

		must(keyboard.WriteString("yes\n")) // one answer serves both keys
		s.mustRun("repair acme/shop" + bothKeys)
		s.expectKeys("after a yes", false, true)
	})
}
