package vault

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
)

// auditedAgent serves the secret "db" on a Unix socket.
type auditedAgent struct {
	t           *testing.T
	file, token string
	client      *http.Client
	cluster     *agenttest.Fake
}

func startAuditedAgent(t *testing.T) *auditedAgent {
	dir := agenttest.Memory(t)
	a := &auditedAgent{t: t, file: dir + "/audit.jsonl"}
	a.cluster = agenttest.NewFake()
	a.cluster.Put("db", "hunter2")
	config := a.cluster.Config()
	config.Audit = agenttest.Must(agent.NewAuditFile(a.file, slog.New(slog.DiscardHandler)))(t)
	agenttest.Must(agenttest.Start(t, config, new(Door), "--vault", "unix://"+dir+"/socket", "--vault-token-file", dir+"/token"))(t)
	a.token = string(agenttest.Must(os.ReadFile(dir + "/token"))(t))
	a.client = &http.Client{Transport: &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", dir+"/socket") },
	}}
	return a
}

func (a *auditedAgent) getWithStatus(path, token string, status int) string {
	a.t.Helper()
	request := agenttest.Must(http.NewRequest(http.MethodGet, "http://agent/v1/"+path, nil))(a.t)
	request.Header.Set("X-Vault-Token", token)
	response := agenttest.Must(a.client.Do(request))(a.t)
	defer response.Body.Close()
	body := agenttest.Must(io.ReadAll(response.Body))(a.t)
	if response.StatusCode != status {
		a.t.Errorf("%.40s: %s %s, want %d", path, response.Status, body, status)
	}
	return string(body)
}

// readAuditLines checks that the file has count complete lines without any forbidden text, and returns them.
func readAuditLines(t *testing.T, name string, count int, forbidden ...string) (lines []agent.AuditLine) {
	t.Helper()
	for text := range strings.Lines(string(agenttest.Must(os.ReadFile(name))(t))) {
		var line agent.AuditLine
		if err := json.Unmarshal([]byte(text), &line); err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		leaks := slices.ContainsFunc(forbidden, func(secret string) bool { return strings.Contains(text, secret) })
		if leaks || len(text) > 1000 {
			t.Errorf("the line has a value or a token, or is too long: %s", text)
		}
		lines = append(lines, line)
	}
	if len(lines) != count {
		t.Fatalf("%d lines, want %d: %+v", len(lines), count, lines)
	}
	return lines
}

func failOnError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAuditFileRecordsRequests(t *testing.T) {
	t.Parallel()
	a := startAuditedAgent(t)
	body := a.getWithStatus("secret/data/db", a.token, 200)
	a.getWithStatus("secret/data/db", a.token, 200)
	a.getWithStatus("secret/data/db", "hvs.wrong", 403)
	a.getWithStatus("secret/data/a%0Ab", a.token, 404)
	a.getWithStatus("secret/metadata/?list=true", a.token, 200)
	a.getWithStatus("auth/token/lookup/hvs.wrong", a.token, 403)
	a.getWithStatus("cubbyhole/"+a.token, a.token, 403)
	a.getWithStatus(strings.Repeat("x", 20000), "", 403)

	lines := readAuditLines(t, a.file, 9, "hunter2", a.token, "hvs.wrong")
	read := lines[1]
	for claim, holds := range map[string]bool{
		"the receipt names its request":  lines[0].Receipt != nil && lines[0].Request.ID == read.Request.ID,
		"the client gets the same id":    strings.Contains(body, read.Request.ID),
		"the caller is this process":     *read.Request.Caller == agent.Process{UID: uint32(os.Geteuid()), PID: int32(os.Getpid())},
		"the version is recorded":        slices.Equal(read.Response.Versions, []uint64{1}),
		"only the second read is cached": !read.Response.Cached && lines[2].Response.Cached,
		"a wrong token is visible":       lines[3].Error == "permission denied" && lines[3].Auth != read.Auth,
		"a newline stays in its path":    lines[4].Request.Path == "secret/data/a\nb",
		"a list is no read":              lines[5].Request.Operation == "list",
	} {
		if !holds {
			t.Errorf("want that %s: %+v", claim, lines)
		}
	}

	failOnError(t, os.Rename(a.file, a.file+".1"))
	a.getWithStatus("secret/data/db", a.token, 200)
	readAuditLines(t, a.file, 1)
}

// A limit on the size of files acts like a full disk: the kernel takes a part of the line, and fails the next write. The limit
// applies to the whole process, so this test is not parallel, and its file is sparse and larger than any other.
func TestAuditFileOnFullDisk(t *testing.T) {
	const size = 1 << 30
	a := startAuditedAgent(t)
	a.getWithStatus("secret/data/db", a.token, 200)
	failOnError(t, os.Truncate(a.file, size))
	var usual syscall.Rlimit
	failOnError(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &usual))
	failOnError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: size + 20, Max: usual.Max}))
	defer syscall.Setrlimit(syscall.RLIMIT_FSIZE, &usual)

	if body := a.getWithStatus("secret/data/db", a.token, 503); strings.Contains(body, "hunter2") || !strings.Contains(body, "audit file") {
		t.Errorf("the response is %s; want an error about the audit file, without the secret", body)
	}
	a.getWithStatus("sys/health", "", 503)
	if agenttest.Must(os.Stat(a.file))(t).Size() != size {
		t.Error("a part of a line remains")
	}
	failOnError(t, os.Truncate(a.file, 0))
	a.getWithStatus("secret/data/db", a.token, 200)
	if line := readAuditLines(t, a.file, 1)[0]; line.RefusedBefore != 2 {
		t.Errorf("the refused requests leave no trace: %+v", line)
	}
}

func TestAuditFileCoversTransit(t *testing.T) {
	withFixture(t, func(w *fixture) {
		name := filepath.Join(w.t.TempDir(), "audit.jsonl")
		w.server.agent.Audit = agenttest.Must(agent.NewAuditFile(name, slog.New(slog.DiscardHandler)))(w.t)
		w.wantReply(200, "vault:v1:", `POST transit/encrypt/cards {"plaintext":"aHVudGVyMg=="}`)
		w.wantReply(400, "hunter2", `POST transit/encrypt/cards {"plaintext":"","hunter2":1}`)
		w.wantReply(200, "", `POST transit/keys/cards/config {"min_decryption_version":1}`)
		lines := readAuditLines(w.t, name, 4, "aHVudGVyMg", "hunter2", "vault:v1")
		if len(lines[0].Response.Versions) != 1 || lines[2].Type != "request" {
			w.t.Errorf("want a key version, and a line before the change: %+v", lines)
		}
	})
}

func TestAuditFileMustBePrivate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	failOnError(t, os.Symlink(dir+"/target", dir+"/link"))
	failOnError(t, syscall.Mkfifo(dir+"/pipe", 0o600))
	failOnError(t, os.WriteFile(dir+"/public", nil, 0o600))
	failOnError(t, os.Chmod(dir+"/public", 0o644))
	for _, name := range []string{dir, dir + "/link", dir + "/pipe", dir + "/public", dir + "/missing/file", "stdout"} {
		if _, err := agent.NewAuditFile(name, nil); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

// A secret without a recorded receipt is not cached. If each retry read it again, the reads would evict the policy's audit trail.
func TestUnwritableAuditFileStopsKeyReleases(t *testing.T) {
	t.Parallel()
	a := startAuditedAgent(t)
	failOnError(t, os.Chmod(a.file, 0o644))
	for range 20 {
		a.getWithStatus("secret/data/db", a.token, 503)
	}
	if reads := a.cluster.Change(nil).Reads; reads > 1 {
		t.Errorf("refused requests have caused %d key releases", reads)
	}
	failOnError(t, os.Chmod(a.file, 0o600))
	a.getWithStatus("secret/data/db", a.token, 200)
}

func TestCallerCannotRecordResultsAsDenied(t *testing.T) {
	withFixture(t, func(w *fixture) {
		name := filepath.Join(w.t.TempDir(), "audit.jsonl")
		w.server.agent.Audit = agenttest.Must(agent.NewAuditFile(name, slog.New(slog.DiscardHandler)))(w.t)
		const batch = `{"partial_failure_response_code":403,"batch_input":[{"plaintext":"aGk="},{"plaintext":"?"}]}`
		w.wantReply(403, "vault:v1:", "POST transit/encrypt/cards "+batch)
		if line := readAuditLines(w.t, name, 1)[0]; !strings.Contains(line.Error, "batch") {
			w.t.Errorf("the caller got a result, but the line says %q", line.Error)
		}
	})
}
