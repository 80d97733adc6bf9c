package repair

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// At a terminal, the repair asks about an uncertain statement. Only the full word "repeat" makes it sign.
func TestQuestionsAtATerminal(t *testing.T) {
	testtier.Long(t)
	keyboard := must(os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0))
	defer keyboard.Close()
	panicOnError(unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	terminal := must(os.OpenFile(fmt.Sprint("/dev/pts/", must(unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN))), os.O_RDWR|unix.O_NOCTTY, 0))
	defer terminal.Close()
	withCluster(t, func(s *testCluster) {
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
