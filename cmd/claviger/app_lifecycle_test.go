package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// developer runs shell commands in a project's directory. Where possible, tests take these commands from the program's own advice.
type developer struct {
	*recoverySite
	env []string
	url string // of the running app
}

// shellCommand returns a bash command in its own process group, so that an interrupt also reaches its children.
func (d *developer) shellCommand(line string) *exec.Cmd {
	cmd := exec.Command("bash", "-c", line)
	others := slices.DeleteFunc(os.Environ(), func(pair string) bool { return strings.HasPrefix(pair, "CLAVIGER_") }) // without the test run's own settings
	cmd.Dir, cmd.Env = d.dir, append(others, d.env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return cmd
}

// runShell runs a command line, checks its exit code, and records it and its output in the transcript.
func (d *developer) runShell(code int, line string) string {
	d.t.Helper()
	d.recordCommand("%s", line)
	if strings.HasPrefix(line, "claviger app call ") {
		line += " --url " + d.url // each test has a different port
	}
	if strings.HasPrefix(line, "claviger init app ") {
		line += " --source " + remedy.Path(filepath.Dir(docs)) // a test that is built with -trimpath knows no checkout
	}
	cmd := d.shellCommand(line)
	out, _ := cmd.CombinedOutput()
	if got := cmd.ProcessState.ExitCode(); got != code {
		d.t.Fatalf("%s: exit code %d, want %d\n%s", line, got, code, out)
	}
	d.transcript.Write(out)
	if code != 0 {
		fmt.Fprintf(&d.transcript, "(exit code %d)\n", code)
	}
	return string(out)
}

// startShell starts a command in the background, and waits until it prints the text until, or exits.
func (d *developer) startShell(line, until string) *processtest.Process {
	d.t.Helper()
	d.recordCommand("%s", line)
	p := harness.Start(d.t, line, d.shellCommand(line))
	d.t.Cleanup(func() { p.End(syscall.SIGINT) })
	if err := p.Await(clitest.Patience, until); err != nil && p.Lives() {
		d.t.Fatalf("wait for the output of %s: %v", line, err)
	}
	return p
}

var listening = regexp.MustCompile(`msg=listening url=(\S+)`)

// startApp starts the app, and waits until it listens.
func (d *developer) startApp(line string) *processtest.Process {
	d.t.Helper()
	p := d.startShell(line, "msg=listening")
	found := listening.FindStringSubmatch(p.Output())
	if found == nil {
		d.t.Fatalf("the app does not start: %s", p.Output())
	}
	d.url = found[1]
	return p
}

var advisedCommand = regexp.MustCompile(`claviger (policy|cluster) [^;"\n]+`)

// wantRefusedStart runs a program that must fail to start, and returns the command that its error advises.
func (d *developer) wantRefusedStart(line string) string {
	d.t.Helper()
	p := d.startShell(line, "msg=listening")
	output := p.Output()
	d.transcript.WriteString(output)
	command := advisedCommand.FindString(output)
	if listening.MatchString(output) || command == "" {
		d.t.Fatalf("want a failed start that advises a command, got: %s", output)
	}
	return command
}

var advisedKey = regexp.MustCompile(`with (--key \S+)\.\n`)

// previewAndSign runs a command without a key, and then with the key that its preview names.
func (d *developer) previewAndSign(command string) {
	d.t.Helper()
	command, _, _ = strings.Cut(command, " --key ")
	key := advisedKey.FindStringSubmatch(d.runShell(0, command))
	if key == nil {
		d.t.Fatal("the preview does not name the key to sign with")
	}
	d.runShell(0, command+" "+key[1])
}

// TestAppLifecycle extends docs/tutorials/first-app.md: an app is updated, moves to another machine, is restored from a backup, and loses
// its disk. The expected transcript is testdata/applife.txt.
func TestAppLifecycle(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("ssh-keygen is not installed")
	}
	d := &developer{recoverySite: &recoverySite{t: t, dir: t.TempDir()}, env: []string{"CLAVIGER_LISTEN=127.0.0.1:0", "CLAVIGER_MACHINE=laptop"}}
	d.recordComment("A cluster, and an app on it.")
	d.startShell("claviger dev --functions 127.0.0.1:0 --public 127.0.0.1:0", "Interrupt to stop")
	next := map[string]string{}
	for line := range strings.Lines(d.runShell(0, "claviger init app notes")) {
		if command, isCommand := strings.CutPrefix(line, "  "); isCommand {
			first, _, _ := strings.Cut(command, " '")
			next[strings.TrimSpace(first)] = strings.TrimSpace(command)
		}
	}
	root := d.dir
	d.dir += "/notes"
	run, write, read := next["go run ."], next["claviger app call notes write"], next["claviger app call notes read"]
	d.runShell(0, next["go test"])
	wantReply := func(command, want string) {
		t.Helper()
		if got := d.runShell(0, command); got != "using the simulator in ../claviger-dev, which protects nothing\n"+want+"\n" {
			t.Errorf("%s: %q, want %q", command, got, want)
		}
	}
	app := d.startApp(run)
	wantReply(write, "kept")
	wantReply(read, "buy milk")
	app.End(syscall.SIGINT)

	d.recordComment("The next build. The approvers allow it, and it can read the data.")
	d.runShell(0, `sed -i 's/^\tName: .*/&\n\tVersion: "2",/' main.go`)
	d.previewAndSign(d.wantRefusedStart(run))
	app = d.startApp(run)
	wantReply(read, "buy milk")
	app.End(syscall.SIGINT)

	d.recordComment("Another machine gets the directory of the data. A copy that is made while the app does not run is a backup.")
	d.runShell(0, "cp -r data backup")
	app = d.startApp("CLAVIGER_MACHINE=server " + run)
	wantReply(strings.Replace(write, "milk", "bread", 1), "kept")
	app.End(syscall.SIGINT)

	d.recordComment("The disk is lost, and the backup is restored. That is a rollback, so the approvers and the client must accept it.")
	d.runShell(0, "rm -r data && cp -r backup data")
	d.previewAndSign(d.wantRefusedStart(run))
	app = d.startApp(run)
	if !strings.Contains(d.runShell(1, read), "continue with --resume") {
		t.Error("the client's error does not advise --resume")
	}
	wantReply(read+" --resume", "buy milk")
	app.End(syscall.SIGINT)

	d.recordComment("The disk is lost, and there is no backup. The approvers let the app start without data.")
	d.runShell(0, "rm -r data")
	d.previewAndSign(d.wantRefusedStart(run))
	app = d.startApp(run)
	d.runShell(1, read+" --resume")
	wantReply(write, "kept")
	wantReply(read, "buy milk")
	app.End(syscall.SIGINT)
	d.dir = root
	d.checkTranscript("testdata/applife.txt")
}
