//go:build unix

package postgrestest

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// Patroni is three servers that Patroni manages, with an etcd of their own. All of them listen on loopback addresses only. Its methods end the
// test when they fail.
type Patroni struct {
	Members []*Member
	etcd    *Server // has only a directory and a log
}

// Member is one machine of a [Patroni] cluster: Patroni, and the PostgreSQL that it starts.
type Member struct {
	Name string

	files         *Server
	patroni       *process // nil: the machine is off
	database, api string   // addresses
}

// roleChangeTimeout bounds the wait for a change of roles. A failover waits for the ttl of the settings, and a rewind for a busy machine.
const roleChangeTimeout = 4 * time.Minute

// StartPatroni starts a cluster, which ends with the test. Settings are Patroni's dynamic configuration, in YAML. Each call of address
// returns a loopback address with a free port. Tests are skipped where Patroni or etcd is missing.
func StartPatroni(t testing.TB, settings string, address func() string) *Patroni {
	t.Helper()
	for _, program := range []string{"patroni", "patronictl", "etcd"} {
		if _, err := exec.LookPath(program); err != nil || runtime.GOOS != "linux" {
			t.Skip("SKIPPED: Patroni needs Linux, patroni, patronictl and etcd (Debian: patroni python3-etcd etcd-server)")
		}
	}
	p, etcd := &Patroni{etcd: create(t, nil)}, address()
	t.Cleanup(func() { p.remove(t) })
	client, peer := "http://"+etcd, "http://"+address()
	server, section := p.etcd.tool("etcd", "--data-dir="+p.etcd.data(), "--listen-client-urls="+client, "--advertise-client-urls="+client,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer), "etcd3"
	// With etcd3, a primary of this version that thaws can overwrite the lock of its successor. Confirmed commits are lost then:
	// https://github.com/patroni/patroni/pull/2689. The older API of etcd compares first.
	if version, _ := p.etcd.tool("patroni", "--version").Output(); strings.TrimSpace(string(version)) == "patroni 3.0.2" {
		server.Args, section = append(server.Args, "--enable-v2"), "etcd"
	}
	p.etcd.process = p.etcd.spawn(t, server)
	p.await(t, "etcd answers", func() bool { return answers(client + "/health") })
	for _, name := range []string{"db-a", "db-b", "db-c"} {
		m := &Member{Name: name, files: create(t, nil), database: address(), api: address()}
		p.Members = append(p.Members, m)
		text := fmt.Sprintf(memberFile, m.Name, m.api, etcd, m.database, m.files.Dir, m.files.programs, strings.ReplaceAll(settings, "\n", "\n    "), section)
		if err := os.WriteFile(m.file(), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		m.Boot(t)
		p.Primary(t) // the first one, which is also the first in URL
	}
	primary := p.Whole(t)
	execute(t, primary.admin(), "create role "+Role+" login")
	execute(t, primary.admin(), "create database "+Database+" owner "+Role)
	return p
}

// memberFile is the configuration of one member. It omits or reduces what tests do not need: passwords, a watchdog and memory.
const memberFile = `scope: claviger
name: %[1]s
restapi: {listen: '%[2]s', connect_address: '%[2]s'}
%[8]s: {host: '%[3]s'}
watchdog: {mode: 'off'}
postgresql:
  listen: '%[4]s'
  connect_address: '%[4]s'
  data_dir: '%[5]s/data'
  pgpass: '%[5]s/pgpass'
  bin_dir: '%[6]s'
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
  parameters: {unix_socket_directories: '%[5]s', shared_buffers: 16MB}
  basebackup: {checkpoint: fast}
bootstrap:
  initdb: [no-sync, {auth: trust}, {encoding: UTF8}, {locale: C}]
  dcs:
    %[7]s
`

// tool prepares a program from the PATH, without the environment variables that could direct it to servers outside the test.
func (s *Server) tool(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.SysProcAttr = s.Dir, politely(s.as)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.Dir, "LC_ALL=C.UTF-8"}
	return cmd
}

func (m *Member) file() string { return filepath.Join(m.files.Dir, "patroni.yaml") }

func (m *Member) admin() string {
	return "postgres://postgres@" + m.database + "/postgres?sslmode=disable"
}

// URL names all members, and selects the writable one.
func (p *Patroni) URL() string {
	var all []string
	for _, m := range p.Members {
		all = append(all, m.database)
	}
	return fmt.Sprintf("postgres://%s@%s/%s?sslmode=disable&target_session_attrs=read-write", Role, strings.Join(all, ","), Database)
}

// Primary waits until a member is the primary, and returns it.
func (p *Patroni) Primary(t testing.TB) (primary *Member) {
	t.Helper()
	p.await(t, "a member is the primary", func() bool { primary = p.with("primary"); return primary != nil })
	return primary
}

// Whole waits until all others follow the primary and Patroni would promote one of them. It returns the primary.
func (p *Patroni) Whole(t testing.TB) (primary *Member) {
	t.Helper()
	p.await(t, "all standbys follow the primary", func() bool {
		primary = p.with("primary")
		return primary != nil && p.with("synchronous") != nil && p.with("asynchronous") != nil && primary.followers() == len(p.Members)-1
	})
	return primary
}

// Switchover hands the role of the primary to the synchronous standby, with the command that operators type.
func (p *Patroni) Switchover(t testing.TB) {
	t.Helper()
	from := p.Whole(t)
	var to *Member
	p.await(t, "a member is the synchronous standby", func() bool { to = p.with("synchronous"); return to != nil })
	out, err := from.files.tool("patronictl", "-c", from.file(), "switchover", "--candidate", to.Name, "--force").CombinedOutput()
	if err != nil {
		t.Fatalf("patronictl switchover: %v\n%s", err, out)
	}
	p.await(t, fmt.Sprintf("%s is the primary, after patronictl has said %q", to.Name, out), func() bool { return p.with("primary") == to })
}

// with returns a member that has a role, by the name of Patroni's health check for it; nil if there is none.
func (p *Patroni) with(role string) *Member {
	i := slices.IndexFunc(p.Members, func(m *Member) bool { return m.patroni != nil && answers("http://"+m.api+"/"+role) })
	if i < 0 {
		return nil
	}
	return p.Members[i]
}

// askTime is the timeout of one request to a member, which may be frozen.
const askTime = 3 * time.Second

func answers(url string) bool {
	web := http.Client{Timeout: askTime, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := web.Get(url)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// followers counts the standbys that get the member's log. It is 0 without an answer.
func (m *Member) followers() (n int) {
	ctx, cancel := context.WithTimeout(context.Background(), askTime)
	defer cancel()
	if c, err := pgx.Connect(ctx, m.admin()); err == nil {
		defer c.Close(ctx)
		_ = c.QueryRow(ctx, "select count(*) from pg_stat_replication where state = 'streaming'").Scan(&n)
	}
	return n
}

func (p *Patroni) await(t testing.TB, what string, done func() bool) {
	t.Helper()
	again := time.NewTicker(250 * time.Millisecond)
	defer again.Stop()
	for limit := time.Now().Add(roleChangeTimeout); !done(); <-again.C {
		if time.Now().After(limit) {
			t.Fatalf("did not happen: %s\n%s", what, p.logs())
		}
	}
}

func (p *Patroni) logs() string {
	text := "etcd:\n" + p.etcd.Log()
	for _, m := range p.Members {
		text += "\n" + m.Name + ":\n" + m.files.Log()
	}
	return text
}

func (p *Patroni) remove(t testing.TB) {
	if t.Failed() {
		t.Log(p.logs())
	}
	for _, m := range p.Members {
		m.end(t, syscall.SIGQUIT) // PostgreSQL then frees its shared memory
		m.files.remove(t)
	}
	p.etcd.remove(t)
}
