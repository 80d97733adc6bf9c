package logserver

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/svid"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/cmd/internal/container/logapi"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// journalImporter turns the journal's export format into a file that journalctl reads.
const journalImporter = "/lib/systemd/systemd-journal-remote"

var (
	reader     = governtest.New(1)
	everything = logapi.Query{Tail: logapi.AllEntries}
)

// testGuest is a log server with a certificate from a simulated cluster, and a real journalctl. A file stands in for systemctl.
type testGuest struct {
	t       *testing.T
	dir     string
	cluster *agenttest.Cluster
	agent   agent.Config
	target  logapi.Guest
	entries int
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startGuest(t *testing.T) *testGuest {
	testtier.Long(t)
	if _, err := exec.LookPath(journalImporter); err != nil {
		t.Skip(err)
	}
	g := &testGuest{t: t, dir: t.TempDir(), cluster: agenttest.NewCluster(t)}
	g.agent = g.cluster.Guest("notes", "1h")
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	g.target = logapi.Guest{Address: listener.Addr().String(), Policy: "acme/notes", Timeout: time.Minute}
	g.renewCertificate()
	g.appendToJournal(time.Now().Add(-2*time.Hour), []string{"SYSLOG_IDENTIFIER=kernel", "MESSAGE=booted"})

	app := &container.Application{
		Services:   []container.Service{{Name: "db", HealthCheck: &container.HealthCheck{}}, {Name: "web"}},
		LogReaders: []string{reader.Text()},
	}
	config := Config{Application: app, CertificateFile: g.pathOf("both.pem"), ConditionsDir: g.dir, Command: g.prepareCommand, Log: slog.New(slog.DiscardHandler)}
	ended := make(chan error)
	go func() { ended <- Serve(t.Context(), listener, config) }()
	t.Cleanup(func() { must(t, <-ended) })
	return g
}

func (g *testGuest) pathOf(name string) string { return filepath.Join(g.dir, name) }

func (g *testGuest) writeFile(name, content string) {
	must(g.t, os.MkdirAll(filepath.Dir(g.pathOf(name)), 0o700))
	must(g.t, os.WriteFile(g.pathOf(name), []byte(content), 0o600))
}

func (g *testGuest) prepareCommand(ctx context.Context, program string, args ...string) *exec.Cmd {
	if program == "systemctl" {
		return exec.CommandContext(ctx, "cat", g.pathOf("units"))
	}
	// Without --merge, --follow would show only the entries of this machine's current boot.
	return exec.CommandContext(ctx, program, append([]string{"--directory=" + g.dir, "--merge"}, args...)...)
}

func (g *testGuest) renewCertificate() {
	issued, err := svid.Get(g.t.Context(), g.agent.Client, g.agent.Policy)
	must(g.t, err)
	g.writeFile("both.pem", string(issued.KeyPEM())+string(issued.ChainPEM()))
	g.target.Authorities = issued.Bundle
	g.target.Now = issued.Chain[0].NotAfter.Add(-30 * time.Minute)
}

// appendToJournal adds entries, each of which is a list of fields NAME=VALUE.
func (g *testGuest) appendToJournal(at time.Time, entries ...[]string) {
	var export strings.Builder
	for _, fields := range entries {
		g.entries++
		fmt.Fprintf(&export, "__REALTIME_TIMESTAMP=%d\n__MONOTONIC_TIMESTAMP=%d\n_BOOT_ID=%032d\n", at.UnixMicro()+int64(g.entries), g.entries, 1)
		for _, field := range fields {
			name, value, _ := strings.Cut(field, "=")
			fmt.Fprintf(&export, "%s\n%s%s\n", name, binary.LittleEndian.AppendUint64(nil, uint64(len(value))), value)
		}
		export.WriteString("\n")
	}
	g.writeFile("export", export.String())
	output, err := exec.Command(journalImporter, "--output="+g.pathOf("system.journal"), g.pathOf("export")).CombinedOutput()
	if err != nil {
		g.t.Fatalf("write the journal: %v\n%s", err, output)
	}
}

func makeOutput(service, text string) []string {
	return []string{"_SYSTEMD_UNIT=container-" + service + ".service", "_TRANSPORT=stdout", "SYSLOG_IDENTIFIER=container-" + service, "MESSAGE=" + text}
}

// makeReport returns a report whose launcher has ended before the journal could look up its unit.
func makeReport(service, text string) []string {
	return []string{"UNIT=container-" + service + ".service", "_UID=0", "_TRANSPORT=journal", "SYSLOG_IDENTIFIER=claviger-system", "MESSAGE=" + text}
}

func (g *testGuest) connectAs(person governtest.Person) *logapi.Client {
	client, err := logapi.NewClient(g.target, func(text []byte) ([]byte, error) { return person.Sign(govern.Namespace, text), nil })
	must(g.t, err)
	return client
}

// readLogs returns each entry as SOURCE|TEXT, or SOURCE*TEXT for an event.
func (g *testGuest) readLogs(client *logapi.Client, query logapi.Query) (lines []string, err error) {
	separators := map[bool]string{false: "|", true: "*"}
	err = client.Logs(g.t.Context(), query, func(entry logapi.Entry) error {
		lines = append(lines, entry.Source+separators[entry.Event]+entry.Text)
		return nil
	})
	return lines, err
}

// expectResult reads the logs, and compares the error with a part of its text. An empty text expects success.
func (g *testGuest) expectResult(situation string, client *logapi.Client, want string) {
	g.t.Helper()
	_, err := g.readLogs(client, everything)
	if (want == "" && err != nil) || !strings.Contains(fmt.Sprint(err), want) {
		g.t.Errorf("%s: error = %v, want %q", situation, err, want)
	}
}
