package repair

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// At a terminal, the repair asks about an uncertain statement. Only the full word "repeat" makes it sign.
func TestQuestionsAtATerminal(t *testing.T) {
	keyboard := must(os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0))
	defer keyboard.Close()
	check(unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	terminal := must(os.OpenFile(fmt.Sprint("/dev/pts/", must(unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN))), os.O_RDWR|unix.O_NOCTTY, 0))
	defer terminal.Close()
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		s.lose(true, func() { s.run("key rotate acme/shop --key alice") })
		s.stdin = terminal
		for i, typed := range []string{"y\n\n", "repeat\n"} {
			must(keyboard.WriteString(typed))
			s.run("repair acme/shop"+both, "reached its threshold", "Type 'repeat' or 'skip' for this statement of acme/shop")
			if got := s.inCluster().Counter; got != uint64(i+1) {
				s.t.Errorf("after typing %q, the key version is %d, want %d", typed, got, i+1)
			}
		}
	})
}
