package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// scriptedConn is a connection that replays prepared bytes, and discards writes.
type scriptedConn struct{ io.Reader }

func (*scriptedConn) Write(b []byte) (int, error)      { return len(b), nil }
func (*scriptedConn) Close() error                     { return nil }
func (*scriptedConn) LocalAddr() net.Addr              { return &net.UnixAddr{Net: "unix"} }
func (*scriptedConn) RemoteAddr() net.Addr             { return &net.UnixAddr{Net: "unix"} }
func (*scriptedConn) SetDeadline(time.Time) error      { return nil }
func (*scriptedConn) SetReadDeadline(time.Time) error  { return nil }
func (*scriptedConn) SetWriteDeadline(time.Time) error { return nil }

// withScriptedServer calls do with a connection to a fake server, which sends the given bytes whatever it is asked.
func withScriptedServer(t testing.TB, answers []byte, do func(context.Context, *Table, *pgx.Conn) error) error {
	t.Helper()
	return withStreamingServer(t, bytes.NewReader(answers), do)
}

func withStreamingServer(t testing.TB, answers io.Reader, do func(context.Context, *Table, *pgx.Conn) error) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	c, err := Config{URL: "postgres://me@192.0.2.1/x?sslmode=disable&default_query_exec_mode=exec", Timeout: time.Minute}.poolConfig()
	if err != nil {
		t.Fatal(err)
	}
	c.ConnConfig.DialFunc = func(context.Context, string, string) (net.Conn, error) {
		return &scriptedConn{Reader: answers}, nil
	}
	conn, err := pgx.ConnectConfig(ctx, c.ConnConfig)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return do(ctx, &Table{sql: statementsFor("x")}, conn)
}

// scriptOneRow encodes a server's messages for a successful login, and for a query result with one row.
// A row for a page is (is a standby, index, data). A row for a head is (is a standby, newest version, its version, data).
func scriptOneRow(t testing.TB, row ...[]byte) []byte {
	t.Helper()
	fields := []pgproto3.FieldDescription{{Name: []byte("standby"), DataTypeOID: 16, Format: 1}, {Name: []byte("n"), DataTypeOID: 20, Format: 1},
		{Name: []byte("data"), DataTypeOID: 17, Format: 1}}
	if len(row) == 4 {
		fields = slices.Insert(fields, 1, fields[1])
	}
	return encodeMessages(t, append(slices.Clone(login),
		&pgproto3.ParseComplete{}, &pgproto3.BindComplete{}, &pgproto3.RowDescription{Fields: fields}, &pgproto3.DataRow{Values: row},
		&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}, &pgproto3.ReadyForQuery{TxStatus: 'I'})...)
}

var login = []pgproto3.BackendMessage{
	&pgproto3.AuthenticationOk{}, &pgproto3.ParameterStatus{Name: "server_version", Value: "15"}, &pgproto3.BackendKeyData{ProcessID: 1, SecretKey: make([]byte, 4)},
	&pgproto3.ReadyForQuery{TxStatus: 'I'},
}

func encodeMessages(t testing.TB, messages ...pgproto3.BackendMessage) (all []byte) {
	t.Helper()
	for _, m := range messages {
		var err error
		if all, err = m.Encode(all); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

func encodeBigint(n byte) []byte { return []byte{0, 0, 0, 0, 0, 0, 0, n} }

// FuzzAnswers checks that arbitrary server responses give an error, or results within the size limits.
func FuzzAnswers(f *testing.F) {
	f.Add(scriptOneRow(f, []byte{0}, encodeBigint(1), []byte("page")), false)
	f.Add(scriptOneRow(f, []byte{0}, encodeBigint(9), []byte("page")), false)
	f.Add(scriptOneRow(f, []byte{0}, encodeBigint(3), encodeBigint(3), []byte("head")), true)
	f.Add(scriptOneRow(f, []byte{0}, encodeBigint(3), encodeBigint(2), []byte("head")), true)
	f.Add([]byte("R\x7f\xff\xff\xff"), true)
	f.Fuzz(func(t *testing.T, answers []byte, head bool) {
		_ = withScriptedServer(t, answers, func(ctx context.Context, table *Table, c *pgx.Conn) error {
			if head {
				got, err := table.readHead(ctx, c, "s", 0)
				if err == nil && len(got.Sealed) > persist.MaxHead {
					t.Errorf("a head of %d bytes", len(got.Sealed))
				}
				return err
			}
			pages := make([][]byte, 2)
			_, err := table.readPages(ctx, c, "s", []persist.PageID{{1}, {2}}, []int{0, 1}, pages)
			for _, p := range pages {
				if len(p) > persist.MaxPage {
					t.Errorf("a page of %d bytes", len(p))
				}
			}
			return err
		})
	})
}

// readHead refuses an outdated head, an oversized head, and any answer from a standby. The first case is the control, which also shows that
// pgx understands the scripts that seed FuzzAnswers.
func TestLyingServer(t *testing.T) {
	for _, c := range []struct {
		name string
		says []byte
		want error
	}{
		{"the newest head", scriptOneRow(t, []byte{0}, encodeBigint(3), encodeBigint(3), []byte("head")), nil},
		{"another head than the newest", scriptOneRow(t, []byte{0}, encodeBigint(3), encodeBigint(2), []byte("head")), persist.ErrCorrupt},
		{"a long head", scriptOneRow(t, []byte{0}, encodeBigint(3), encodeBigint(3), make([]byte, persist.MaxHead+1)), persist.ErrCorrupt},
		{"a standby", scriptOneRow(t, []byte{1}, encodeBigint(3), encodeBigint(3), []byte("head")), ErrReadOnly},
	} {
		err := withScriptedServer(t, c.says, func(ctx context.Context, table *Table, c *pgx.Conn) error {
			_, err := table.readHead(ctx, c, "s", 0)
			return err
		})
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
}

// flood is a server that accepts a login, and then sends 64 MiB of messages.
type flood struct {
	rest    []byte
	message func(n int) pgproto3.BackendMessage
	n, read int
}

// Read implements io.Reader.
func (f *flood) Read(p []byte) (int, error) {
	if f.read >= 64<<20 {
		return 0, io.EOF
	}
	if len(f.rest) == 0 {
		f.n++
		f.rest, _ = f.message(f.n).Encode(nil)
	}
	n := copy(p, f.rest)
	f.rest, f.read = f.rest[n:], f.read+n
	return n, nil
}

// Memory stays bounded when a server floods the connection with messages that pgx could retain.
func TestFloods(t *testing.T) {
	testtier.Long(t)
	text := strings.Repeat("x", 10_000)
	for name, message := range map[string]func(n int) pgproto3.BackendMessage{
		"settings": func(n int) pgproto3.BackendMessage {
			return &pgproto3.ParameterStatus{Name: fmt.Sprint(n), Value: text}
		},
		"notifications": func(int) pgproto3.BackendMessage { return &pgproto3.NotificationResponse{Channel: "x", Payload: text} },
		"warnings": func(int) pgproto3.BackendMessage {
			return &pgproto3.NoticeResponse{SeverityUnlocalized: "WARNING", Message: text}
		},
	} {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		err := withStreamingServer(t, &flood{rest: encodeMessages(t, login...), message: message}, func(ctx context.Context, table *Table, c *pgx.Conn) error {
			_, err := table.readHead(ctx, c, "s", 0)
			runtime.GC()
			runtime.ReadMemStats(&after)
			runtime.KeepAlive(c)
			return err
		})
		if kept := int64(after.HeapAlloc) - int64(before.HeapAlloc); err == nil || kept > 32<<20 { // the margin is for other tests; without a bound, all 64 MiB would remain
			t.Errorf("%s: %d bytes are kept, %v", name, kept, err)
		}
	}
}

// The server sends a warning before it commits, as it does when it needs a vacuum. That must not be mistaken for the warning about a cancelled
// wait for the standby.
func TestUnrelatedWarningsDoNotFailACommit(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openWithShortTimeout(t, Config{URL: url, Schema: schema})
	err := table.runWithRetry(t.Context(), func(ctx context.Context, c *pgx.Conn) error {
		if err := sendBatch(ctx, c, table.queueBegin); err != nil {
			return err
		}
		return table.commitTx(ctx, c, func(b *pgx.Batch) {
			b.Queue("do $$ begin raise warning 'vacuum me'; end $$")
			table.queueDurabilityBarrier(c, b)
		})
	})
	if err != nil {
		t.Error(err)
	}
}
