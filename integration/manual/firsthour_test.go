package manual

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const install = "go install " + repo.Module + "/cmd/...@latest"

// TestFirstHour checks that a new user gets a first key, function, app and cluster within a fixed number of commands. Each scenario begins
// in an empty folder. The user has Go, but no checkout, git, OpenSSH or Node. With -v the test prints the transcripts, without the flags
// that choose free ports.
func TestFirstHour(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	env := laptopWithGo(t)
	for _, scenario := range []struct {
		name        string
		maxCommands int
		run         func(*userShell)
	}{{"key", 3, firstKey}, {"function", 4, firstFunction}, {"app", 6, firstApp}, {"cluster", 8, firstCluster}} {
		t.Run(scenario.name, func(t *testing.T) {
			u := &userShell{t: t, dir: t.TempDir(), env: env, port: testcluster.ReservePorts(t)}
			defer func() { t.Logf("%d commands:\n\n%s", u.count, &u.transcript) }()
			scenario.run(u)
			if u.count > scenario.maxCommands {
				t.Errorf("the scenario needs %d commands, want at most %d", u.count, scenario.maxCommands)
			}
		})
	}
}

func firstKey(u *userShell) {
	u.runCommand(install)
	u.startServer("claviger dev", "Interrupt to stop")
	u.runCommand("claviger key derive --machine laptop --image orders --name db --purpose aes-256", `^using the simulator`, `^key +[0-9a-f]{64}$`)
}

func firstFunction(u *userShell) {
	u.runCommand(install)
	u.startServer("claviger dev", "Interrupt to stop")
	u.runCommand("claviger fn init passwords")
	u.runCommand("claviger fn call --dir passwords --deploy add 'my long token' example.org ada hunter2", `^using the simulator`)
	u.runUncounted("claviger fn call --dir passwords get 'my long token' example.org", `^{"user":"ada","password":"hunter2"}$`)
}

func firstApp(u *userShell) {
	u.runCommand(install)
	u.startServer("claviger dev", "Interrupt to stop")
	if out := u.runCommand("claviger init app notes", `go\.mod, go\.sum to notes`); !strings.Contains(out, "  cd notes\n  go test\n  go run .\n") {
		u.t.Errorf("want 'init app' to list the next steps cd, go test and go run, got:\n%s", out)
	}
	u.runCommand("cd notes")
	u.dir = filepath.Join(u.dir, "notes")
	u.startServer("go run .", "msg=listening")
	u.runCommand("claviger app call notes write 'buy milk'", `^kept$`)
	u.runUncounted("claviger app call notes read", `^buy milk$`)
	u.runUncounted("claviger policy allow dev/notes C:"+strings.Repeat("74", 32)+" --key ../claviger-dev/dev-approver", "The change has been applied")

	// The build is reproducible: two copies of the project, outside the simulator's folder, give the same executable.
	build := regexp.MustCompile(`(?m)^GOTOOLCHAIN=.*`).Find(u.readFile("README.md"))
	if !bytes.Contains(u.readFile("go.mod"), []byte(repo.Module+" "+laptopVersion)) || build == nil {
		u.t.Fatalf("want a build command in the README and the installed version in go.mod, got %q and\n%s", build, u.readFile("go.mod"))
	}
	var programs [][]byte
	for range 2 {
		clone := &userShell{t: u.t, dir: u.t.TempDir(), env: u.env}
		for _, name := range []string{"go.mod", "go.sum", "main.go", "cluster.json"} {
			clone.writeFile(name, u.readFile(name))
		}
		clone.runCommand(string(build))
		programs = append(programs, clone.readFile("notes"))
	}
	if !bytes.Equal(programs[0], programs[1]) {
		u.t.Error("two copies of the project build different executables, want identical ones")
	}
}

// firstCluster bootstraps three simulated nodes. Its commands count from the moment when the operators have their keys.
func firstCluster(u *userShell) {
	u.runUncounted(install)
	u.runUncounted("claviger sim init hardware >/dev/null")
	u.runUncounted("export CLAVIGER_SIM=hardware/world.json")
	u.env = append([]string{"CLAVIGER_SIM=hardware/world.json"}, u.env...)
	for _, name := range []string{"alice", "bob", "carol"} {
		u.runUncounted(fmt.Sprintf("claviger cluster operator-key --out %[1]s.key --share-key %[1]s-share.key >%[1]s.txt", name))
	}
	u.runCommand("claviger here --machine kds-a --image clavigerd --kind tdx >here.txt")
	u.runCommand(fmt.Sprintf("claviger cluster init production --here here.txt --operator alice.txt --operator bob.txt --operator carol.txt "+
		"--node 127.0.0.1:%d --node 127.0.0.1:%d --node 127.0.0.1:%d", u.port+1, u.port+2, u.port+3))
	awaitFirstNode := u.startServer("clavigerd-sim --genesis production/a/node.yaml", "bootstrap is waiting")
	const approve = "claviger cluster approve --statement production/a/data/genesis/genesis-statement.json"
	id := regexp.MustCompile(`--cluster-id [0-9a-f]{64}`).FindString(u.runCommand(approve, `^operators +2 of 3`, `^join key .*\n +lets 2 more nodes join and get the root secrets`, "^Nothing was signed"))
	u.runCommand(approve+" "+id+" --key alice.key --out alice.json", "^Wrote 1 of 2")
	u.runCommand(approve+" "+id+" --key bob.key --with alice.json", "^Wrote 2 approvals")
	awaitFirstNode("bootstrapped a cluster")
	fmt.Fprint(&u.transcript, "(production/a/cluster.json is copied to the other two machines)\n\n")
	for _, slot := range []string{"b", "c"} {
		u.writeFile("production/"+slot+"/cluster.json", u.readFile("production/a/cluster.json"))
		u.startServer("clavigerd-sim production/"+slot+"/node.yaml", "")
	}
	u.runUncounted("claviger cluster status --cluster production/a/cluster.json --wait 3 --timeout 3m", `^member c`, `^join key .*Moves left: 20`)
	if shares, _ := filepath.Glob(filepath.Join(u.dir, "production/a/data/shares/*.age")); len(shares) != 3 {
		u.t.Errorf("the bootstrap wrote the shares %q, want 3", shares)
	}
}

// userShell runs a user's commands in one folder, each in a new shell. It keeps a transcript, and counts the commands for TestFirstHour.
type userShell struct {
	t          *testing.T
	dir        string
	env        []string
	variables  string // assignments that precede each command, for shell variables that a page has not exported
	port       int    // the base of free ports; with 0, commands keep their default ports
	count      int
	transcript strings.Builder
}

// newCommand prepares a command line, and adds it to the transcript.
func (u *userShell) newCommand(line string) *exec.Cmd {
	fmt.Fprintf(&u.transcript, "$ %s\n", line)
	env := u.env
	if u.port != 0 {
		line += u.portFlags(line)
		env = append([]string{fmt.Sprintf("CLAVIGER_LISTEN=127.0.0.1:%d", u.port+302)}, env...)
	}
	cmd := exec.Command("bash", "-c", u.variables+line)
	cmd.Dir = u.dir
	cmd.Env = append([]string{}, env...) // nil would inherit the test's environment
	return cmd
}

// addressAt returns the loopback address of one of the user's free ports.
func (u *userShell) addressAt(offset int) string { return fmt.Sprint("127.0.0.1:", u.port+offset) }

// portFlags returns the flags that move a command from its default ports to the user's free ones.
func (u *userShell) portFlags(line string) string {
	for start, flags := range map[string]string{
		"claviger dev":      fmt.Sprintf(" --functions 127.0.0.1:%d --public 127.0.0.1:0", u.port+301),
		"claviger fn init":  fmt.Sprintf(" --host http://127.0.0.1:%d", u.port+301),
		"claviger app call": fmt.Sprintf(" --url http://127.0.0.1:%d", u.port+302),
		"claviger sim init": fmt.Sprintf(" --port %d", u.port),
	} {
		if strings.HasPrefix(line, start) && !strings.HasPrefix(line, "claviger dev -- ") {
			return flags
		}
	}
	return ""
}

// runCommand runs and counts a command, and returns its output. The command must succeed, and its output must match every pattern.
func (u *userShell) runCommand(line string, patterns ...string) string {
	u.t.Helper()
	u.count++
	return u.runAndMatch(line, patterns)
}

// runUncounted is like runCommand, for commands that only prepare or check a scenario.
func (u *userShell) runUncounted(line string, patterns ...string) {
	u.t.Helper()
	fmt.Fprint(&u.transcript, "(not counted) ")
	u.runAndMatch(line, patterns)
}

func (u *userShell) runAndMatch(line string, patterns []string) string {
	u.t.Helper()
	out, err := u.newCommand(line).CombinedOutput()
	fmt.Fprintf(&u.transcript, "%s\n", regexp.MustCompile(`(?m)^go: downloading .*\n`).ReplaceAll(out, nil))
	if err != nil {
		u.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).Match(out) {
			u.t.Errorf("%s: want output that matches %q, got:\n%s", line, pattern, out)
		}
	}
	return string(out)
}

// startServer starts a command in the background, and waits until it has printed a text. The returned function waits for a later text.
func (u *userShell) startServer(line, text string) (await func(text string)) {
	u.t.Helper()
	u.count++
	p := u.startInBackground(line)
	shown := 0
	await = func(text string) {
		u.t.Helper()
		if err := p.Await(8*time.Minute, text); err != nil { // 'go run' compiles first
			u.t.Fatalf("%s: %v", line, err)
		}
		out := p.Output()
		fmt.Fprintf(&u.transcript, "%s\n", out[shown:])
		shown = len(out)
	}
	await(text)
	return await
}

// startInBackground starts a command in its own process group, so that its children end with it.
func (u *userShell) startInBackground(line string) *processtest.Process {
	u.t.Helper()
	cmd := u.newCommand(line)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = 10 * time.Second
	return harness.Start(u.t, line, cmd)
}

func (u *userShell) readFile(name string) []byte {
	u.t.Helper()
	raw, err := os.ReadFile(filepath.Join(u.dir, name))
	if err != nil {
		u.t.Fatal(err)
	}
	return raw
}

func (u *userShell) writeFile(name string, raw []byte) {
	u.t.Helper()
	if err := os.WriteFile(filepath.Join(u.dir, name), raw, 0o600); err != nil {
		u.t.Fatal(err)
	}
}
