package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/raftstore"
)

func TestLogger(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		log  Log
		json bool
		want string // part of a warning; "" means refused
	}{
		{Log{}, false, "level=WARN"},
		{Log{}, true, `"level":"WARN"`},
		{Log{Level: "debug", Format: "text"}, true, `"level":"WARN"`},
		{Log{Level: "warn", Format: "json"}, false, `"level":"WARN"`},
		{Log{Level: "loud"}, false, ""},
		{Log{Format: "xml"}, false, ""},
	} {
		var errs bytes.Buffer
		log, err := tc.log.Logger(&cli.Streams{Err: &errs, JSON: tc.json})
		if tc.want == "" {
			if !errors.Is(err, ErrConfig) || log != nil {
				t.Errorf("%+v: got %v, %v, want ErrConfig", tc.log, log, err)
			}
			continue
		}
		if err != nil {
			t.Errorf("%+v: %v", tc.log, err)
			continue
		}
		log.Warn("seen")
		if !strings.Contains(errs.String(), tc.want) {
			t.Errorf("%+v logged %q; want %q", tc.log, &errs, tc.want)
		}
	}
	var errs bytes.Buffer
	log, err := Log{Level: "error"}.Logger(&cli.Streams{Err: &errs})
	if err != nil {
		t.Fatal(err)
	}
	log.Warn("unseen")
	if errs.Len() != 0 {
		t.Errorf("level error logged %q; want nothing", &errs)
	}
}

func TestAddressAndPath(t *testing.T) {
	t.Parallel()
	for _, good := range []string{"127.0.0.1:1", "[::1]:443", ":8080", "host.example:80"} {
		if err := Address("k", good); err != nil {
			t.Errorf("%q: %v", good, err)
		}
	}
	for _, bad := range []string{"", "host", "host:", "a b:1", strings.Repeat("x", 300) + ":1", "1:2:3"} {
		if err := Address("k", bad); !errors.Is(err, ErrConfig) {
			t.Errorf("%q: %v, want ErrConfig", bad, err)
		}
	}
	if _, err := Path("data", "", "/x"); !errors.Is(err, ErrConfig) {
		t.Errorf("an empty path: %v; want ErrConfig", err)
	}
	if p, err := Path("data", "d", "/x"); err != nil || p != filepath.FromSlash("/x/d") {
		t.Errorf("resolve d in /x: %q, %v; want /x/d", p, err)
	}
}

type sample struct {
	Name string `yaml:"name"`
	Log  Log    `yaml:"log"`
	dir  string
}

func (s *sample) Resolve(dir string) error {
	s.dir = dir
	if s.Name == "" {
		return ErrConfig
	}
	return nil
}

func TestLoad(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "c.yaml")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	usage := func(what string, err error) {
		t.Helper()
		if _, ok := errors.AsType[*cli.UsageError](err); !ok {
			t.Errorf("%s: %v, want wrong usage", what, err)
		}
	}
	var logged bytes.Buffer
	load := func() (*sample, error) {
		logged.Reset()
		c, log, err := Load(&cli.Streams{Err: &logged}, file, func(c *sample) Log { return c.Log })
		if (log == nil) != (err != nil) {
			t.Errorf("Load returned a logger: %t, and the error %v; want exactly one of them", log != nil, err)
		}
		return c, err
	}
	_, err := load()
	usage("no file", err)
	for what, text := range map[string]string{
		"unknown key": "name: a\nother: b\n", "refused by Resolve": "name: \"\"\n", "log section": "name: a\nlog: {level: loud}\n",
	} {
		write(text)
		_, err = load()
		usage(what, err)
	}
	write("name: a\n")
	if c, err := load(); err != nil || c.Name != "a" || c.dir != dir || logged.Len() != 0 {
		t.Errorf("got %+v, %v, %s; want the name a, the file's directory and no warning", c, err, &logged)
	}
	// Earlier releases read this name as 1.1, and may have stored data under it. Load must warn about that.
	write("name: 1.10\n")
	if c, err := load(); err != nil || c.Name != "1.10" || !strings.Contains(logged.String(), "name: '1.1' to keep") {
		t.Errorf("got %+v, %v, %s; want the name 1.10 and a warning", c, err, &logged)
	}
}

// When its context is cancelled, Serve lets a request in progress finish, and returns the context's error.
func TestServe(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	entered, leave := make(chan struct{}), make(chan struct{})
	h := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		close(entered)
		<-leave
		_, _ = io.WriteString(w, "done")
	})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- Serve(ctx, l, h, slog.New(slog.DiscardHandler)) }()
	answered := make(chan string, 1)
	go func() {
		resp, err := http.Get("http://" + l.Addr().String())
		if err != nil {
			answered <- err.Error()
			return
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		answered <- string(body)
	}()
	<-entered
	cancel()
	close(leave)
	if got := <-answered; got != "done" {
		t.Errorf("the request in progress got %q; want done", got)
	}
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("Serve ended with %v; want context.Canceled", err)
	}
	// A closed listener is a failure, unlike a requested shutdown.
	if err := Serve(t.Context(), l, h, slog.New(slog.DiscardHandler)); err == nil || errors.Is(err, context.Canceled) {
		t.Errorf("on a closed listener: %v; want a failure other than cancellation", err)
	}
}

// A requested shutdown is a success. An error during the shutdown, such as a store that cannot be closed, is still a failure.
func TestStopping(t *testing.T) {
	t.Parallel()
	broken := errors.New("the store could not be closed")
	for name, c := range map[string]struct {
		err  error // of a daemon whose context has ended
		want error
	}{
		"stopped":                    {context.Canceled, nil},
		"stopped while it waited":    {fmt.Errorf("%w: asking the cluster: %w", ErrConfig, context.Canceled), nil},
		"and closed":                 {errors.Join(context.Canceled, nil), nil},
		"and not closed":             {errors.Join(context.Canceled, broken), broken},
		"and not closed, in its run": {errors.Join(errors.Join(context.Canceled, broken), nil), broken},
		"failed by itself":           {broken, broken},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		cmd := Command(new(cli.Streams), "d CONFIG", "", "", "", func(context.Context, string) error { cancel(); return c.err }, nil)
		cmd.SetArgs([]string{"file"})
		cmd.SilenceErrors, cmd.SilenceUsage = true, true
		if err := cmd.ExecuteContext(ctx); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

// A daemon ignores SIGHUP and SIGPIPE, which come from a closed terminal, logrotate, or a log pipe without a reader.
func TestSignalsThatEndNoDaemon(t *testing.T) {
	t.Cleanup(func() { signal.Reset(syscall.SIGHUP, syscall.SIGPIPE) })
	cmd := Command(new(cli.Streams), "d CONFIG", "", "", "", func(context.Context, string) error {
		if !signal.Ignored(syscall.SIGHUP) || !signal.Ignored(syscall.SIGPIPE) {
			t.Error("the daemon ends at SIGHUP or SIGPIPE")
		}
		return nil
	}, nil)
	cmd.SetArgs([]string{"file"})
	if err := cmd.ExecuteContext(t.Context()); err != nil {
		t.Error(err)
	}
}

// A JSON log has IDs and addresses as strings. Its last line, with the daemon's fatal error, is JSON too.
func TestLogInJSON(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "c.yaml")
	if err := os.WriteFile(file, []byte("name: a\nlog: {format: json}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var out, errs bytes.Buffer
	s := &cli.Streams{Out: &out, Err: &errs}
	id := raftstore.ServerID{0xab}
	cmd := Command(new(cli.Streams), "d CONFIG", "", "", "", func(_ context.Context, name string) error {
		_, log, err := Load(s, name, func(c *sample) Log { return c.Log })
		if err != nil {
			return err
		}
		log.Info("ready", "server", id, "api", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 7}, "nobody", (*net.TCPAddr)(nil), "error", io.EOF)
		return errors.New("the disk is gone")
	}, nil)
	if code := cli.Run(t.Context(), cmd, s, []string{file}); code != 1 {
		t.Errorf("exit code %d; want 1", code)
	}
	var lines []map[string]any
	for line := range strings.Lines(errs.String()) {
		var fields map[string]any
		if err := json.Unmarshal([]byte(line), &fields); err != nil || fields["time"] == nil || fields["level"] == nil || fields["msg"] == nil {
			t.Errorf("want a JSON log line with time, level and msg (error: %v): %s", err, line)
		}
		lines = append(lines, fields)
	}
	if len(lines) != 2 {
		t.Fatalf("the log has %d lines, want 2:\n%s", len(lines), &errs)
	}
	for i, fields := range []map[string]string{
		{"server": id.String(), "api": "127.0.0.1:7", "nobody": "<nil>", "error": "EOF"},
		{"error": "the disk is gone", "level": "ERROR"},
	} {
		for name, want := range fields {
			if got := lines[i][name]; got != want {
				t.Errorf("log line %d: %s = %v, want %q", i+1, name, got, want)
			}
		}
	}
}
