//go:build linux

package guest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/harness"
)

// asWrapper makes the test's executable run the program in its further arguments, as the agent does.
const asWrapper = "-run-as-wrapper"

func init() {
	if len(os.Args) < 3 || os.Args[1] != asWrapper {
		return
	}
	go func() { // not on the main thread, as in the agent
		d, err := newDelivery(os.Args[2:], os.Environ(), "")
		if err == nil {
			err = d.runUntilParentEnds()
		}
		code, isExit := errors.AsType[cli.Ended](err)
		if err != nil && !isExit {
			fmt.Fprintln(os.Stderr, err)
			code = 99
		}
		os.Exit(int(code))
	}()
	select {}
}

// withDefaultSignals makes the test's executable become the program in its further arguments. That program ignores no signal, even if
// the test does, as it may in the background or after another test has supervised a program.
const withDefaultSignals = "-run-with-default-signals"

func init() {
	if len(os.Args) < 3 || os.Args[1] != withDefaultSignals {
		return
	}
	signal.Notify(make(chan os.Signal, 1)) // exec resets each signal that has a handler
	fmt.Fprintln(os.Stderr, syscall.Exec(os.Args[2], os.Args[2:], os.Environ()))
	os.Exit(99)
}

// shellSession is bash with job control on a terminal of its own. Its programs report to descriptor 5.
type shellSession struct {
	t        *testing.T
	terminal *os.File
	reports  *bufio.Reader
	seen     []string
}

func openTerminal(t *testing.T) (control, device *os.File) {
	control = must(os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0))(t)
	t.Cleanup(func() { control.Close() })
	if err := unix.IoctlSetPointerInt(int(control.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number := must(unix.IoctlGetUint32(int(control.Fd()), unix.TIOCGPTN))(t)
	return control, must(os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0))(t)
}

func startShell(t *testing.T, wrapper, script string) *shellSession {
	terminal, device := openTerminal(t)
	defer device.Close()
	reports, reporter, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reporter.Close()
	t.Cleanup(func() { reports.Close() })
	if err := reports.SetReadDeadline(time.Now().Add(harness.Timeout)); err != nil {
		t.Fatal(err)
	}

	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Fatal(err)
	}
	shell := exec.Command(must(os.Executable())(t), withDefaultSignals, bash, "--norc", "-mc", script)
	shell.Env = append(os.Environ(), "RUN="+wrapper)
	shell.Stdin, shell.Stdout, shell.Stderr = device, device, device
	shell.ExtraFiles = []*os.File{nil, nil, reporter}
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = shell.Process.Kill() // its programs then get SIGHUP
		_ = shell.Wait()
	})
	go func() { _, _ = io.Copy(io.Discard, terminal) }()
	return &shellSession{t: t, terminal: terminal, reports: bufio.NewReader(reports)}
}

// play answers the reports until all programs have ended. "type TEXT" goes to the terminal, and "kill SIGNAL PID" to a process.
func (s *shellSession) play() []string {
	for {
		line, err := s.reports.ReadString('\n')
		if err != nil {
			return append(s.seen, err.Error())
		}
		switch words := strings.Split(strings.TrimSpace(line), " "); words[0] {
		case "type":
			must(s.terminal.WriteString(strings.NewReplacer("^C", "\x03", "^Z", "\x1a", "^M", "\n").Replace(words[1])))(s.t)
		case "kill":
			if out, err := exec.Command("bash", "-c", fmt.Sprintf("kill -%s -- %s", words[1], words[2])).CombinedOutput(); err != nil {
				s.t.Fatalf("%s: %s", line, out)
			}
		default:
			s.seen = append(s.seen, strings.TrimSpace(line))
		}
	}
}

// The program that is started directly is the oracle. In each script, $RUN is the wrapper or nothing, and $JOB the process that a
// supervisor would know.
func TestChildBehavesAsIfStartedDirectly(t *testing.T) {
	t.Parallel()
	const (
		asJob    = `sh -c 'JOB=$$ exec $RUN "$@"' - `
		waitHere = `while :; do read -t 0.05; done`
		// The forwarded signal shows that the wrapper has finished the start.
		killedOnceSupervised = `sh -c 'trap "echo kill KILL -$JOB >&5" USR1; sleep 1000 & echo kill USR1 $JOB >&5; wait; wait'`
	)
	trap := func(signal, report string) string {
		return fmt.Sprintf(`bash -c 'trap "echo got %[1]s >&5; exit 3" %[1]s; echo %[2]s >&5; %[3]s'`, signal, report, waitHere)
	}
	scripts := map[string]string{
		"the exit code":              `$RUN sh -c 'exit 7'; echo $? >&5`,
		"input from the terminal":    `$RUN sh -c 'echo type hello^M >&5; read a; echo $a >&5'; echo $? >&5`,
		"Ctrl+C":                     `$RUN ` + trap("INT", "type ^C") + `; echo $? >&5`,
		"Ctrl+C with piped input":    `: | $RUN ` + trap("INT", "$(cat)type ^C") + `; echo $? >&5`,
		"Ctrl+C in a script":         `bash -c 'trap "echo the script too >&5" INT; $RUN "$@"' - ` + trap("INT", "type ^C") + `; echo $? >&5`,
		"a pager keeps its input":    `$RUN sh -c 'echo started; exec yes' | sh -c 'read a; echo type q^M >&5; read a </dev/tty; echo $a >&5'; echo $? >&5`,
		"Ctrl+Z and fg":              `$RUN sh -c 'echo type ^Z >&5; read a; echo $a >&5'; echo stopped >&5; echo type on^M >&5; fg; echo $? >&5`,
		"a read in the background":   `$RUN sh -c 'read a; echo $a >&5' & wait $!; echo stopped >&5; echo type on^M >&5; fg; echo $? >&5`,
		"a script in the background": `sh -c '$RUN sh -c "read a; echo \$a >&5"; read a; echo $a >&5' & wait $!; echo type on^Mgo^M >&5; fg; echo $? >&5`,
		"SIGINT as the stop signal":  asJob + trap("INT", "kill INT $JOB") + `; echo $? >&5`,
		"a container's terminal":     `JOB=$$ exec $RUN ` + trap("INT", "kill INT $JOB"),
		"nohup":                      `trap '' HUP; $RUN sh -c 'kill -HUP $$; echo alive >&5'; echo $? >&5`,
		"no terminal":                `setsid -w ` + asJob + trap("TERM", "kill TERM $JOB") + `; echo $? >&5`,
		"socket activation":          `sh -c 'LISTEN_PID=$$ exec $RUN "$@"' - sh -c '[ $LISTEN_PID = $$ ] && [ -e /dev/fd/3 ]' 3</dev/null; echo $? >&5`,
		"SIGKILL for the group":      `setsid -w ` + asJob + killedOnceSupervised + `; echo ended >&5`,
	}
	for _, signal := range []string{"HUP", "QUIT", "TERM", "USR1", "USR2", "WINCH"} {
		scripts["SIG"+signal] = asJob + trap(signal, "kill "+signal+" $JOB") + `; echo $? >&5`
	}
	wrapper := must(os.Executable())(t) + " " + asWrapper
	for name, script := range scripts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			want := startShell(t, "", script).play()
			if len(want) < 2 || want[len(want)-1] != io.EOF.Error() {
				t.Fatalf("the program reports %q when it is started directly, so the script is wrong", want)
			}
			if got := startShell(t, wrapper, script).play(); !slices.Equal(got, want) {
				t.Errorf("the program reports %q, and %q when it is started directly", got, want)
			}
		})
	}
}
