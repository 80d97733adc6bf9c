package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/commandtest"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// asCommand makes the test binary act as the command, because the server starts its own executable to read a database.
const asCommand = "CLAVIGER_ARCHIVE_AS_COMMAND"

func TestMain(m *testing.M) {
	switch os.Getenv(asCommand) {
	case "yes":
		os.Exit(run(context.Background(), os.Args[1:], os.Environ(), os.Stdin, os.Stdout, os.Stderr))
	case "crash":
		os.Stdout.Write([]byte{0, 0, 0, 1, 'x'})
		panic("as a damaged database makes it")
	case "hang":
		os.Stdout.Write([]byte{0, 0, 0, 1, 'x'})
		time.Sleep(time.Minute)
	case "rubbish":
		os.Stdout.Write([]byte{0xff, 0xff, 0xff, 0xff, 'x'})
		time.Sleep(time.Minute)
	case "endless":
		for {
			if _, err := os.Stdout.Write([]byte{0, 0, 0, 1, 'x'}); err != nil {
				os.Exit(1)
			}
		}
	}
	os.Setenv(asCommand, "yes")
	os.Exit(m.Run())
}

// lockedBuffer collects standard error, and is safe for concurrent use.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// startServer runs the server until the test ends and returns where it listens.
func startServer(t *testing.T, kind string) (dir, address string) {
	t.Helper()
	dir = t.TempDir()
	config := filepath.Join(dir, "archive.yaml")
	if err := os.WriteFile(config, []byte("listen: 127.0.0.1:0\ndata: data\narchive: "+kind+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var log lockedBuffer
	var done sync.WaitGroup
	done.Go(func() {
		if code := run(ctx, []string{config}, nil, nil, &log, &log); code != 0 {
			t.Errorf("the server ended with %d:\n%s", code, &log)
		}
	})
	t.Cleanup(func() {
		cancel()
		done.Wait()
	})
	listens := regexp.MustCompile(`listen=(\S+)`)
	for limit := time.Now().Add(waitTimeout); time.Now().Before(limit); time.Sleep(10 * time.Millisecond) {
		if m := listens.FindStringSubmatch(log.String()); m != nil {
			return filepath.Join(dir, "data"), m[1]
		}
	}
	t.Fatalf("the server is not ready:\n%s", &log)
	return "", ""
}

func archiveName(b byte) remote.Name { return remote.Name{Attempt: 1, Server: raftstore.ServerID{b}} }

func createArchive(t *testing.T, address string, n remote.Name) *remote.Archive {
	t.Helper()
	a, err := remote.Create(t.Context(), address, n, remote.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.Close() })
	return a
}

func appendRecord(t *testing.T, a *remote.Archive, record string) {
	t.Helper()
	if err := errors.Join(a.Append([]byte(record)), a.Sync()); err != nil {
		t.Fatal(err)
	}
}

func readAllRecords(t *testing.T, address string, n remote.Name) (records []string, err error) {
	for r, e := range remote.Records(t.Context(), address, n, remote.Options{}) {
		if e != nil {
			return records, e
		}
		records = append(records, string(r))
	}
	return records, nil
}

func TestWriteListRead(t *testing.T) {
	for _, kind := range []string{kindBolt, kindFile} {
		t.Run(kind, func(t *testing.T) {
			_, address := startServer(t, kind)
			a := createArchive(t, address, archiveName(1))
			appendRecord(t, a, "one")
			appendRecord(t, a, "two")
			if err := a.Close(); err != nil {
				t.Fatal(err)
			}
			if got, err := readAllRecords(t, address, archiveName(1)); err != nil || strings.Join(got, " ") != "one two" {
				t.Errorf("read %q, %v; want one two", got, err)
			}
			var out, errs bytes.Buffer
			if code := run(t.Context(), []string{"list", "--json", address}, nil, nil, &out, &errs); code != 0 {
				t.Fatalf("list: exit code %d, want 0: %s", code, &errs)
			}
			var list []listEntry
			if err := json.Unmarshal(out.Bytes(), &list); err != nil || len(list) != 1 || list[0] != (listEntry{archiveName(1).Server.String(), 1}) {
				t.Errorf("listed %s, %v; want the one archive", &out, err)
			}
		})
	}
}

// A damaged database crashes the process that reads it. The server must survive that, and keep accepting the writes of other nodes.
func TestDamagedDatabaseCrashesItsReaderOnly(t *testing.T) {
	data, address := startServer(t, kindBolt)
	writer := createArchive(t, address, archiveName(2))
	appendRecord(t, writer, "before")
	a := createArchive(t, address, archiveName(1))
	for range 20 {
		appendRecord(t, a, strings.Repeat("x", 2000))
	}
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(data, archiveName(1).Server.String(), "archive.bolt")
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i := 2 * 4096; i+16 <= len(raw); i += 4096 {
		copy(raw[i+8:], []byte{0x77, 0, 0xff, 0xff}) // pages of no type with 65535 elements
	}
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = readAllRecords(t, address, archiveName(1))
	if err == nil || !strings.Contains(err.Error(), "the database reader exited") {
		t.Fatalf("reading a damaged database: %v; want an error that the reader exited", err)
	}
	t.Logf("the recovery is told: %v", err)
	appendRecord(t, writer, "after")
	if err := writer.Close(); err != nil {
		t.Fatal(err)
	}
	if got, err := readAllRecords(t, address, archiveName(2)); err != nil || strings.Join(got, " ") != "before after" {
		t.Errorf("the other archive: %q, %v; want before after", got, err)
	}
}

// Each read of a database starts a process. A client that opens many reads and consumes nothing must not exceed maxReaders.
func TestReadersAreBounded(t *testing.T) {
	data, address := startServer(t, kindBolt)
	a := createArchive(t, address, archiveName(1))
	appendRecord(t, a, "one")
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	archives := (&Config{Data: data, Archive: kindBolt}).backend(t.Context(), slog.New(slog.DiscardHandler))
	var stops []func()
	for range maxReaders {
		next, stop := iter.Pull2(archives.Records(t.Context(), archiveName(1)))
		defer stop()
		if record, err, _ := next(); string(record) != "one" {
			t.Fatalf("read the first record: %q, %v; want one", record, err)
		}
		stops = append(stops, stop)
	}
	for _, want := range []error{remote.ErrBusy, nil} {
		for _, err := range archives.Records(t.Context(), archiveName(1)) {
			if !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		stops[0]()
	}
}

// waitTimeout only ends a test that hangs. It is not a limit on speed.
const waitTimeout = 2 * time.Minute

func TestReadersThatMisbehave(t *testing.T) {
	for how, says := range map[string]string{"crash": "as a damaged database makes it", "hang": "no record for", "rubbish": "1 to"} {
		t.Run(how, func(t *testing.T) {
			t.Setenv(asCommand, how)
			idle := waitTimeout
			if how == "hang" {
				idle = 100 * time.Millisecond
			}
			n, last := 0, error(nil)
			for _, err := range recordsFromProcess(t.Context(), idle, os.Args[0]) {
				last = err
				if err == nil {
					n++
				}
			}
			if n > 1 || last == nil || !strings.Contains(last.Error(), says) {
				t.Fatalf("%d records, then %v; want at most one, then an error with %q", n, last, says)
			}
		})
	}
	t.Run("endless", func(t *testing.T) {
		t.Setenv(asCommand, "endless")
		n := 0
		for _, err := range recordsFromProcess(t.Context(), waitTimeout, os.Args[0]) {
			if err != nil {
				t.Fatal(err)
			}
			if n++; n == 1000 {
				break // this must also end the reader process
			}
		}
	})
}

func TestConfigurations(t *testing.T) {
	for _, c := range []struct{ text, says string }{
		{"listen: here\ndata: d\n", "listen"},
		{"listen: 127.0.0.1:0\n", "data is missing"},
		{"listen: 127.0.0.1:0\ndata: d\narchive: tape\n", "bolt or file"},
		{"listen: 127.0.0.1:0\ndata: d\nlevel: info\n", "level"},
		{"listen: 127.0.0.1:0\ndata: d\nlog: {level: loud}\n", "log.level"},
	} {
		file := filepath.Join(t.TempDir(), "archive.yaml")
		if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		var errs bytes.Buffer
		if code := run(t.Context(), []string{file}, nil, nil, &errs, &errs); code != 2 || !strings.Contains(errs.String(), c.says) {
			t.Errorf("%q: exit code %d, %s; want 2 and %q", c.text, code, &errs, c.says)
		}
	}
	var out bytes.Buffer
	if code := run(t.Context(), []string{"--help"}, nil, nil, &out, &out); code != 0 || !strings.Contains(out.String(), "archive: file") {
		t.Errorf("--help: %d, %s; want exit code 0 and an example configuration", code, &out)
	}
	if code := run(t.Context(), []string{"list", "127.0.0.1:1"}, nil, nil, &out, &out); code != 1 {
		t.Errorf("list an unreachable server: exit code %d, want 1", code)
	}
}

func TestCommandLine(t *testing.T) {
	commandtest.RefusesEmptyFlags(t, run)
	commandtest.FailsWithoutOutput(t, run)
}
