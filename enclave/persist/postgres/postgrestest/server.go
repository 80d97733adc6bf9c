package postgrestest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Server is a PostgreSQL server of a test's own. Its methods end the test when they fail.
type Server struct {
	// Dir holds the socket and, in data, the files of the server.
	Dir string

	programs string
	settings []string
	as       *syscall.SysProcAttr
	process  *process // nil: it is stopped
}

// port is a part of the socket's name, in a directory where there is no other.
const port = 5432

// Role and Database are what URL connects with: a role without special rights, and a database of its own.
const (
	Role     = "claviger"
	Database = "claviger"
)

// Start starts a new server, which ends with the test. Settings read name=value, as in postgresql.conf.
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	s := create(t, settings)
	t.Cleanup(func() { s.remove(t) })
	s.found(t)
	return s
}

// create makes the files of a server.
func create(t testing.TB, settings []string) *Server {
	t.Helper()
	s := &Server{programs: programs(t), settings: settings}
	// The path of a socket has a hundred characters at most, and t.TempDir is closed to other users.
	forget(filepath.Join(cmp.Or(place(), os.TempDir()), prefix+"*"))
	dir, err := os.MkdirTemp(place(), prefix)
	if err != nil {
		t.Fatal(err)
	}
	s.Dir, s.as = dir, asUser(t, dir)
	return s
}

const prefix = "claviger-postgres-"

// forget removes the files of servers whose tests were killed an hour ago or earlier.
func forget(pattern string) {
	dirs, _ := filepath.Glob(pattern)
	for _, dir := range dirs {
		info, err := os.Stat(dir)
		if err != nil || time.Since(info.ModTime()) < time.Hour {
			continue
		}
		if c, err := net.Dial("unix", (&Server{Dir: dir}).Socket()); err == nil { // a long test
			c.Close()
			continue
		}
		_ = os.RemoveAll(dir)
	}
}

func (s *Server) found(t testing.TB) {
	t.Helper()
	initdb := s.command("initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", "--pgdata="+s.data())
	if out, err := initdb.CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, out)
	}
	s.Run(t)
	s.Exec(t, "create role "+Role+" login")
	s.Exec(t, "create database "+Database+" owner "+Role)
}

func (s *Server) data() string { return filepath.Join(s.Dir, "data") }

func (s *Server) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(s.programs, name), args...)
	cmd.Dir, cmd.SysProcAttr = s.Dir, s.as
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	return cmd
}

// Run starts the server again after Stop or Crash, and waits until it takes connections.
func (s *Server) Run(t testing.TB) {
	t.Helper()
	args := []string{"-D", s.data(), "-k", s.Dir, "-c", "listen_addresses=", "-c", "shared_buffers=16MB", "-c", "max_connections=64"}
	for _, setting := range s.settings {
		args = append(args, "-c", setting)
	}
	s.process = s.spawn(t, s.command("postgres", args...))
	s.process.ready(t, s, s.Admin())
}

// Stop ends the server as an operator does: connections are cut, and files are left complete.
func (s *Server) Stop(t testing.TB) { t.Helper(); s.end(t, syscall.SIGINT) }

// Crash ends the server at once. It recovers from its log when it runs again.
func (s *Server) Crash(t testing.TB) { t.Helper(); s.end(t, syscall.SIGQUIT) }

func (s *Server) end(t testing.TB, signal os.Signal) {
	t.Helper()
	if s.process != nil {
		s.process.end(t, s, signal)
		s.process = nil
	}
}

func (s *Server) remove(t testing.TB) {
	s.Crash(t)
	if err := os.RemoveAll(s.Dir); err != nil {
		t.Error(err)
	}
}

// URL connects as Role to Database.
func (s *Server) URL() string { return s.url(Role, Database, port) }

// Admin connects as the superuser.
func (s *Server) Admin() string { return s.url("postgres", "postgres", port) }

func (s *Server) url(role, database string, port int) string {
	return fmt.Sprintf("postgres://%s@/%s?host=%s&port=%d&sslmode=disable", role, database, url.QueryEscape(s.Dir), port)
}

// Socket is the path of the server's socket, for proxies.
func (s *Server) Socket() string { return filepath.Join(s.Dir, fmt.Sprint(".s.PGSQL.", port)) }

// Log returns the end of what the server has written.
func (s *Server) Log() string {
	all, _ := os.ReadFile(filepath.Join(s.Dir, "log"))
	return string(all[max(0, len(all)-4<<10):])
}

// Exec runs a statement as the superuser.
func (s *Server) Exec(t testing.TB, sql string, args ...any) {
	t.Helper()
	execute(t, s.Admin(), sql, args...)
}

// LimitConnections lets Role have n connections at most; -1 is any number. Those that are open stay.
func (s *Server) LimitConnections(t testing.TB, n int) {
	t.Helper()
	s.Exec(t, fmt.Sprintf("alter role %s connection limit %d", Role, n))
}

// ReadOnly makes Database refuse changes, or take them again. It ends all connections to it.
func (s *Server) ReadOnly(t testing.TB, on bool) {
	t.Helper()
	s.Exec(t, fmt.Sprintf("alter database %s set default_transaction_read_only = %t", Database, on))
	s.Disconnect(t)
}

// Disconnect ends all connections of Role, and waits for that.
func (s *Server) Disconnect(t testing.TB) {
	t.Helper()
	s.Exec(t, "select pg_terminate_backend(pid, $2) from pg_stat_activity where usename = $1", Role, waitTimeout.Milliseconds())
}

func execute(t testing.TB, url, sql string, args ...any) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	c, err := pgx.Connect(ctx, url)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(ctx)
	if _, err := c.Exec(ctx, sql, args...); err != nil {
		t.Fatal(strings.TrimSpace(fmt.Sprint(sql, ": ", err, detail(err))))
	}
}

func detail(err error) string {
	if server, ok := errors.AsType[*pgconn.PgError](err); ok {
		return " " + server.Detail
	}
	return ""
}

// Standby restarts the server as a standby without a primary. It serves reads and refuses writes, until
// "select pg_promote()" ends that.
func (s *Server) Standby(t testing.TB) {
	t.Helper()
	s.Stop(t)
	if err := os.WriteFile(filepath.Join(s.data(), "standby.signal"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	s.Run(t)
}

// Follow starts a standby, which from now on has each commit before it is acknowledged. It restarts this server.
func (s *Server) Follow(t testing.TB) *Server {
	t.Helper()
	f := create(t, append(slices.Clone(s.settings), "synchronous_standby_names=")) // it will wait for nobody
	t.Cleanup(func() { f.remove(t) })
	if _, err := os.Stat(filepath.Join(s.programs, "pg_basebackup")); err != nil {
		t.Skip("SKIPPED: no pg_basebackup here")
	}
	s.Exec(t, "alter system set synchronous_standby_names = '*'")
	s.Stop(t)
	s.Run(t)
	copied := f.command("pg_basebackup", "--no-sync", "--checkpoint=fast", "--write-recovery-conf", "--pgdata="+f.data(), "--dbname="+s.Admin())
	if out, err := copied.CombinedOutput(); err != nil {
		t.Fatalf("pg_basebackup: %v\n%s", err, out)
	}
	f.Run(t)
	return f
}

// Both returns a URL that names two servers, and selects the writable one.
func Both(a, b *Server) string {
	hosts := url.QueryEscape(a.Dir + "," + b.Dir)
	return fmt.Sprintf("postgres://%s@/%s?host=%s&port=%d&sslmode=disable&target_session_attrs=read-write", Role, Database, hosts, port)
}

// ExecIn runs a statement as the superuser in another database than its own.
func (s *Server) ExecIn(t testing.TB, database, sql string, args ...any) {
	t.Helper()
	execute(t, s.url("postgres", database, port), sql, args...)
}

// Full makes the tables in Database refuse new data as on a full disk, or accept it again.
func (s *Server) Full(t testing.TB, on bool, tables ...string) {
	t.Helper()
	if on {
		s.ExecIn(t, Database, `create or replace function public.full_disk() returns trigger language plpgsql as
			$$ begin raise exception 'could not extend file: No space left on device' using errcode = 'disk_full'; end $$`)
	}
	for _, table := range tables { // one at a time: commits lock several, in an order of their own
		if on {
			s.ExecIn(t, Database, "create trigger full_disk before insert or update on "+table+" for each statement execute function public.full_disk()")
		} else {
			s.ExecIn(t, Database, "drop trigger full_disk on "+table)
		}
	}
}

// Backup copies the server's files, and returns a function that restores them while clients run. The server restarts for both.
func (s *Server) Backup(t testing.TB) (restore func()) {
	t.Helper()
	kept := filepath.Join(s.Dir, "kept")
	copied := func(from, to string) {
		t.Helper()
		s.Stop(t)
		if err := os.RemoveAll(to); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		s.Run(t)
	}
	copied(s.data(), kept)
	return func() { t.Helper(); copied(kept, s.data()) }
}
