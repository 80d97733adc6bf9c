package hosts

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestHostMovesWithOneCommand migrates a function host from files to a database with 'claviger store move'.
func TestHostMovesWithOneCommand(t *testing.T) {
	testtier.Long(t)
	t.Run("under calls", func(t *testing.T) {
		t.Parallel()
		testMigrationUnderLoad(t)
	})
	t.Run("killed in the middle", func(t *testing.T) {
		t.Parallel()
		testKillDuringMigration(t)
	})
}

// withPassword returns the database's URL with a password, and invents one if the server needs none.
func (s *daemonSite) withPassword(t *testing.T) (database, password string) {
	t.Helper()
	u, err := url.Parse(s.server.URL())
	if err != nil {
		t.Fatal(err)
	}
	password, has := u.User.Password()
	if !has {
		password = "no-word-for-logs"
		u.User = url.UserPassword(u.User.Username(), password)
	}
	return u.String(), password
}

// wantMoveFailure runs 'store move' for the host fn-0, and expects exit code 1 and a text in the output.
func (s *daemonSite) wantMoveFailure(t *testing.T, want string, args ...string) (output string) {
	t.Helper()
	r := s.Run(append([]string{"claviger", "store", "move", "data/fn-0"}, args...)...)
	output = r.Stdout + r.Stderr
	if r.Code != 1 || !strings.Contains(output, want) {
		t.Errorf("exit code %d, want 1 and %q:\n%s", r.Code, want, output)
	}
	return output
}

// filesOf lists files of the host fn-0.
func (s *daemonSite) filesOf(pattern string) []string {
	names, _ := filepath.Glob(filepath.Join(s.Dir, "data/fn-0", pattern))
	return names
}

// testMigrationUnderLoad checks that failed attempts leave the files unchanged, that callers do not notice the migration, and that the database
// password is never printed.
func testMigrationUnderLoad(t *testing.T) {
	s := startDaemonSite(t)
	database, password := s.withPassword(t)
	s.store = ""
	s.bindToPolicy("1")
	s.image = "1"
	s.startHost(t, "fn-0", "", "")
	first := s.daemon["fn-0"]
	var calls [2]callRecorder
	var clients [2]*client.Client
	var ends [2]func()
	for i := range calls {
		clients[i] = s.deployProject(t, fmt.Sprint("busy-", i), callsLedger, client.Settings{})
		ends[i] = calls[i].startCallers(t, clients[i], "caller")
		defer ends[i]()
	}
	idle := s.deployProject(t, "idle", callsLedger, client.Settings{})
	if _, err := idle.Call(t.Context(), "tick", []byte("[]")); err != nil {
		t.Fatal(err)
	}
	s.awaitCalls(t, &calls[0])

	output := s.wantMoveFailure(t, "nothing was changed", strings.Replace(database, "?", "-missing?", 1))
	output += s.wantMoveFailure(t, "name its URL")
	note := filepath.Join(s.Dir, "data/fn-0/store.url.json")
	if err := os.Mkdir(note, 0o700); err != nil { // the host can connect to the database, but cannot save its URL
		t.Fatal(err)
	}
	output += s.wantMoveFailure(t, "again with the same database", database)
	if err := os.RemoveAll(note); err != nil {
		t.Fatal(err)
	}
	s.server.Exec(t, "create database "+postgrestest.Database+"2 owner "+postgrestest.Role)
	output += s.wantMoveFailure(t, "have used another database", strings.Replace(database, "?", "2?", 1))
	if len(s.filesOf("store.url.json")) != 0 || len(s.filesOf("project-*.a")) != 3 {
		t.Fatalf("a refused command has changed the files: %q", s.filesOf("*"))
	}

	cmd := exec.CommandContext(t.Context(), harness.Command(t, "claviger"), "store", "move", "data/fn-0", "-")
	cmd.Dir, cmd.Stdin = s.Dir, strings.NewReader(database+"\n")
	out, err := cmd.CombinedOutput()
	t.Logf("claviger store move data/fn-0 -\n%s", out)
	if err != nil || !strings.Contains(string(out), "3 of 3 projects") {
		t.Fatalf("store move: error %v, want success for 3 of 3 projects", err)
	}
	if left := s.filesOf("project-*.a"); len(left) > 0 || !first.Lives() {
		t.Fatalf("left in files: %q; the process lives: %v", left, first.Lives())
	}
	s.awaitCalls(t, &calls[0])
	output += string(out) + s.Claviger("store", "move", "data/fn-0", database)
	output += s.wantMoveFailure(t, "already has a database", database+"&pool_max_conns=5")

	s.store = database
	s.startHost(t, "fn-1", "", "")
	s.awaitCalls(t, &calls[1])
	for i := range calls {
		ends[i]()
	}
	for i := range calls {
		calls[i].checkUndisturbed(t, clients[i])
	}
	output += first.Output()
	output += s.getAdmin("fn-0", "/status") + s.getAdmin("fn-0", "/metrics")
	if strings.Contains(output, password) {
		t.Error("the password is in the log, the status or what the command says")
	}

	// After a restart the host must use the database, although its configuration does not name one.
	first.Kill()
	s.store = ""
	s.startHost(t, "fn-0", "", "")
	s.setHost("fn-1", "")
	s.awaitResult(t, idle, "ticks", "1")
}

// slowLedger adds a function that never returns, and so blocks the migration of its project.
const slowLedger = callsLedger + `export async function spin() { for (;;) {} }`

// testKillDuringMigration kills the host when all projects but one have migrated. Repeating the command must finish the migration without loss.
func testKillDuringMigration(t *testing.T) {
	s := startDaemonSite(t)
	database := s.store
	s.store = ""
	const limits = "limits: {call_seconds: 300}\n"
	s.startHost(t, "fn-0", "", limits)
	var clients []*client.Client
	last := 0 // projects move in the order of their ids
	for i := range 5 {
		c := s.deployProject(t, fmt.Sprint("p", i), slowLedger, client.Settings{Limits: client.Limits{Time: 2 * harness.Timeout}})
		if _, err := c.Call(t.Context(), "tick", []byte("[]")); err != nil {
			t.Fatal(err)
		}
		clients = append(clients, c)
		if c.Target.Project.String() > clients[last].Target.Project.String() {
			last = i
		}
	}
	busy := clients[(last+1)%len(clients)]
	var calls callRecorder
	end := calls.startCallers(t, busy, "caller")
	defer end()
	spun := make(chan error, 1)
	go func() {
		_, err := clients[last].Call(t.Context(), "spin", []byte("[]"))
		spun <- err
	}()
	s.waitFor(t, "the long call runs", func() bool { return strings.Contains(s.getAdmin("fn-0", "/status"), `"function":"spin"`) })

	command := s.StartDaemon("the host now uses the database", "claviger", "store", "move", "data/fn-0", database)
	s.waitFor(t, "all other projects have moved", func() bool { return len(s.filesOf("project-*.a")) == 1 })
	s.awaitCalls(t, &calls)
	s.setHost("fn-0", "")
	s.daemon["fn-0"].Kill()
	end()
	<-spun
	<-command.Done()
	if command.Cmd.ProcessState.ExitCode() != 1 || !strings.Contains(command.Tail(), "repeat the command") {
		t.Errorf("'store move' ended with %v, want exit code 1 and the advice to repeat it:\n%s", command.Cmd.ProcessState, command.Tail())
	}
	s.wantMoveFailure(t, "Start the function host")

	// A corrupt store cannot be migrated, and the command must name its project.
	broken := strings.Repeat("ab", 32)
	s.WriteFile("data/fn-0/project-"+broken+".a", "no store")
	s.startHost(t, "fn-0", "", limits)
	s.wantMoveFailure(t, broken)
	if err := os.Remove(filepath.Join(s.Dir, "data/fn-0/project-"+broken+".a")); err != nil {
		t.Fatal(err)
	}
	s.Claviger("store", "move", "data/fn-0")

	s.daemon["fn-0"].Kill()
	s.setHost("fn-0", "")
	s.store = database
	s.startHost(t, "fn-1", "", limits)
	for _, c := range clients {
		s.awaitResult(t, c, "ticks", "1")
	}
	calls.checkOutcomes(t, busy)
}
