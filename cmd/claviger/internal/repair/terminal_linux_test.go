package repair

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/cli"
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

// startAtTerminal starts a command with what its user types, and lets it run until it ends or waits. The function that it returns
// interrupts the command if it is still waiting after a while.
func (s *testCluster) startAtTerminal(line, typed string) (expectExit func(want int, wantText ...string)) {
	terminal, keyboard := openTerminal(s.t)
	must(keyboard.WriteString(typed + strings.Repeat("\x04", 9))) // an unexpected question gets no answer
	ctx, interrupt := context.WithCancel(s.t.Context())
	var out, errText string
	var code int
	var command sync.WaitGroup
	command.Go(func() { out, errText, code = runWithInput(ctx, terminal, line) })
	time.Sleep(5 * time.Second) // of fake time
	return func(want int, wantText ...string) {
		s.t.Helper()
		time.Sleep(pollInterval * (pollsPerPass + 5))
		interrupt()
		command.Wait()
		for _, text := range append(wantText, "") {
			if code != want || !strings.Contains(out+errText, text) {
				s.t.Fatalf("claviger %s: exit code %d, want %d and %q:\n%s%s", line, code, want, text, out, errText)
			}
		}
		s.t.Logf("$ claviger %s\n%s%s", line, out, errText)
	}
}

// At a terminal, the repair asks about an uncertain statement. Only the full word "repeat" makes it sign.
func TestQuestionsAtATerminal(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() { s.mustRun("key rotate acme/shop --key alice") })
		const question = "Type 'repeat' or 'skip' for this statement of acme/shop"
		s.startAtTerminal("repair"+bothKeys, "y\n\nyes\n")(cli.ExitPending, "reached its threshold", question, "Waiting",
			"signed by SHA256:", "recorded in a journal on", "leaves the policy without it")
		s.expectKeys("while the question is open", false, false)
		s.startAtTerminal("repair"+bothKeys, "repeat\nyes\n")(0, question)
		s.mustGetKey("new", 2)
	})
}

func TestTypedAnswerRetiresNothingWithoutTheUnsafeFlag(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.proposeAndApprove("key rotate acme/shop")
		s.loseChanges(func() { s.recordRetirementOfEarlierRelease("") })
		s.runRepair("acme/shop" + bothKeys)
		s.startAtTerminal("repair acme/shop"+bothKeys, "repeat\nyes\n")(1, "the retirement was not signed")
		if retired := s.readPolicy().Retired; retired != 0 {
			s.t.Errorf("retired counter = %d, want 0", retired)
		}
	})
}

func TestReopeningAtATerminalNeedsAYes(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() {})
		s.startAtTerminal("repair"+bothKeys, "no\n")(1, "as far as these journals show", "acme/shop: 1 build (", "), threshold 2 of 2",
			"nothing more was signed")
		s.expectKeys("after a no", false, false)
		s.startAtTerminal("repair"+bothKeys, "yes\n")(0) // one answer serves both keys
		s.expectKeys("after a yes", false, true)
	})
}

func TestWaitingCommandSignsWhatALaterJournalAdds(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "old", "new"))
		s.loseChanges(func() { s.mustRun(s.proposeCommand(withThreshold(1, aliceAndBob, "new")) + " --key bob") })
		alice := s.startAtTerminal("repair --key alice", "yes\nyes\n")
		s.startAtTerminal("repair --key bob", "yes\n")(0, "open and confirmed")
		alice(0, "nothing lost", "1 of bob", "revokes", "open and confirmed")
		s.expectKeys("after one run of each approver", false, true)
	})
}

func TestCommandThatIsKilledWhileItWaitsStillCounts(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		s.startAtTerminal("repair --key bob", "yes\n")(cli.ExitPending, "Waiting")
		s.mustRun("repair --key alice")
		checkRepaired()
	})
}

func TestWaitingCommandOutlivesASecondCrash(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.loseChanges(func() { s.proposeAndApprove(s.allowCommand("new")) })
		bob := s.startAtTerminal("repair --key bob", "yes\nyes\n")
		s.loseChanges(func() {})
		s.runRepair("--key alice")
		bob(0, "open and confirmed")
		s.expectKeys("after the repair", false, true)
	})
}

func TestOnlyAnUnusedKeyMayDeclareThatItHasNeverSigned(t *testing.T) {
	const question = "Type yes if this key has NEVER signed"
	withCluster(t, func(s *testCluster) {
		s.createPolicy(withThreshold(1, aliceAndBob, "new"))
		s.loseChanges(func() {})
		panicOnError(os.Remove("bob.journal"))
		panicOnError(os.Rename("alice.journal", "old-laptop"))

		// The cluster has Alice's creation, so she is not asked.
		s.startAtTerminal("repair --key alice", "yes\nyes\n")(1, "alice has not signed")
		if !isMissing("alice.journal") {
			t.Error("a key that has signed got a journal with a declaration")
		}
		panicOnError(os.Rename("old-laptop", "alice.journal"))
		s.mustWait("repair --key alice")

		s.expectExit(1, "repair --key bob", "run this command at a terminal")
		s.startAtTerminal("repair --key bob", "no\n")(1, question, "claviger cluster excuse")
		s.expectKeys("without the declaration", false, false)
		s.startAtTerminal("repair --key bob", "yes\nyes\n")(0, question)
		s.expectKeys("after the declaration", false, true)
	})
}
