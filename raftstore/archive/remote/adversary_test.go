package remote_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/archivetest"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// The host damages the server's disk, and the client reads the damaged archive through the protocol.
func TestAdversary(t *testing.T) {
	testtier.Long(t)
	k := kindFile
	k.Stride = 23
	archivetest.Adversary(t, k)
}

// TestServeInChild is a server in a process of its own that opens databases
// itself, which claviger-archive does not do.
func TestServeInChild(t *testing.T) {
	root, ok := archivetest.Child()
	if !ok {
		t.Skip("this is the other half of TestAdversaryCrashesTheServer")
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: 512 << 20, Max: 512 << 20}); err != nil {
		t.Log("memory is not limited: ", err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintln(os.NewFile(3, "address"), l.Addr())
	remote.NewServer(onBolt(root, nil), nil).Serve(t.Context(), l)
}

// A hostile database crashes the server that reads it. The client, which runs inside the TEE, only gets an error.
func TestAdversaryCrashesTheServer(t *testing.T) {
	testtier.Long(t)
	if archivetest.RaceDetector {
		t.Skip("SKIPPED: every read is a process of its own, in which nothing races; it runs without the race detector")
	}
	k, crashes := kindBolt, 0
	k.Stride = 6131 // the tests of package bolt damage more positions
	k.Records = func(t testing.TB, root string, id raftstore.ServerID) iter.Seq2[[]byte, error] {
		return func(yield func([]byte, error) bool) {
			address, end := serveInChild(t, root)
			for r, err := range remote.Records(t.Context(), address, firstAttempt(id), remote.Options{Timeout: 8 * time.Second}) {
				crashed := err != nil && end()
				if crashed {
					crashes++
					err = fmt.Errorf("the reader crashed, and the client says: %w", err)
				}
				if !yield(r, err) {
					break
				}
			}
			end()
		}
	}
	archivetest.Adversary(t, k)
	t.Logf("the server crashed %d times, its client never", crashes)
	if crashes == 0 {
		t.Error("no file crashed the server: the test shows nothing")
	}
}

// serveInChild starts a server for root in a child process. end stops it, and reports whether it had already crashed.
func serveInChild(t testing.TB, root string) (address string, end func() (crashed bool)) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := archivetest.Again(ctx, "TestServeInChild", root)
	cmd.ExtraFiles = []*os.File{w}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	defer r.Close()
	line, err := bufio.NewReader(r).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	dead := make(chan bool, 1)
	go func() { dead <- cmd.Wait() != nil && ctx.Err() == nil }()
	ended := false
	return strings.TrimSpace(line), func() (crashed bool) {
		if ended {
			return false
		}
		ended = true
		select {
		case crashed = <-dead:
			cancel()
		case <-time.After(100 * time.Millisecond): // it lives: the error came through the protocol
			cancel()
			<-dead
		}
		return crashed
	}
}

// dialScriptedServer returns options that connect to a fake server, which runs say.
func dialScriptedServer(t *testing.T, say func(conn net.Conn)) remote.Options {
	t.Helper()
	return remote.Options{Timeout: 300 * time.Millisecond, Dial: func(context.Context, string) (net.Conn, error) {
		a, b := net.Pipe()
		t.Cleanup(func() { b.Close() })
		go say(b)
		return a, nil
	}}
}

// makeFrame encodes a frame of type t. A server sends these types: 0x40 acknowledges a number of records, 0x41 is an error code with a
// text, 0x42 is a batch of length-prefixed records, 0x43 is a list of names, and 0x44 ends a stream with its count. The error codes
// include 2 for a missing archive, 3 for one in use, 4 for a full disk, and 5 for a failed Drop.
func makeFrame(t byte, payload ...byte) []byte {
	n := len(payload)
	return append([]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n), t}, payload...)
}

// makeDoneFrame returns the acknowledgement of n records.
func makeDoneFrame(n byte) []byte { return makeFrame(0x40, 0, 0, 0, 0, 0, 0, 0, n) }

// answerInOrder answers the client's frames one by one, whatever they say, and then stays silent.
func answerInOrder(answers ...[]byte) func(net.Conn) {
	return func(conn net.Conn) {
		buf := make([]byte, 1<<16)
		for _, a := range answers {
			if _, err := conn.Read(buf); err != nil {
				return
			}
			if _, err := conn.Write(a); err != nil {
				return
			}
		}
		for {
			if _, err := conn.Read(buf); err != nil {
				return
			}
		}
	}
}

// The server is untrusted. The client relies only on its acknowledgements, as it would on a disk's. Any protocol violation fails
// the archive.
func TestLyingServer(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		answers [][]byte // the replies to Create, and to the Sync of one record
		says    string   // expected in the error of Sync
	}{
		"acknowledges less":        {[][]byte{makeDoneFrame(0), makeDoneFrame(0)}, "violated the protocol"},
		"acknowledges more":        {[][]byte{makeDoneFrame(0), makeDoneFrame(2)}, "violated the protocol"},
		"answers with records":     {[][]byte{makeDoneFrame(0), makeFrame(0x42, 0, 0, 0, 1, 7)}, "violated the protocol"},
		"an unknown frame":         {[][]byte{makeDoneFrame(0), makeFrame(0x99)}, "violated the protocol"},
		"an oversized frame":       {[][]byte{makeDoneFrame(0), {0xff, 0xff, 0xff, 0xff, 0x40}}, "violated the protocol"},
		"half a frame":             {[][]byte{makeDoneFrame(0), makeDoneFrame(1)[:7]}, "timeout"},
		"nothing at all":           {[][]byte{makeDoneFrame(0)}, "timeout"},
		"an answer ahead of time":  {[][]byte{append(makeDoneFrame(0), makeDoneFrame(7)...)}, "violated the protocol"},
		"a full disk":              {[][]byte{makeDoneFrame(0), makeFrame(0x41, 4, 'f', 'u', 'l', 'l')}, "full"},
		"a fault with control":     {[][]byte{makeDoneFrame(0), makeFrame(0x41, 0, 0x1b, '[', '2', 'J', '\n')}, ".[2J."},
		"a kept drop without drop": {[][]byte{makeDoneFrame(0), makeFrame(0x41, 5, 'x')}, "x"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, err := remote.Create(t.Context(), "server", firstAttempt(raftstore.ServerID{1}), dialScriptedServer(t, answerInOrder(c.answers...)))
			if err != nil {
				t.Fatal(err)
			}
			defer a.Close()
			if err := a.Append([]byte("x")); err != nil {
				t.Fatal(err)
			}
			if err := a.Sync(); err == nil || !strings.Contains(err.Error(), c.says) {
				t.Fatalf("got %v, want an error with %q", err, c.says)
			}
			for call, err := range map[string]error{"Append": a.Append([]byte("y")), "Sync": a.Sync(), "Cut": a.Cut(), "Drop": a.Drop()} {
				if err == nil {
					t.Errorf("%s succeeds after it", call)
				}
			}
		})
	}
}

// Create returns when its context is cancelled, even if the server accepts the connection and never answers.
func TestCreateEndsWithItsContext(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	o := dialScriptedServer(t, func(conn net.Conn) {
		_, _ = conn.Read(make([]byte, 1024))
		cancel()
	})
	o.Timeout = time.Hour
	if _, err := remote.Create(ctx, "server", firstAttempt(raftstore.ServerID{1}), o); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the end of the context", err)
	}
}

// A hostile server sends an archive for a recovery. The client returns the records before the first malformed frame or wrong count, and
// then an error. Authenticating the records is left to the Opener.
func TestLyingServerOfRecords(t *testing.T) {
	t.Parallel()
	one := makeFrame(0x42, 0, 0, 0, 1, 7) // a batch with one record of one byte
	end := func(n byte) []byte { return makeFrame(0x44, 0, 0, 0, 0, 0, 0, 0, n) }
	for name, c := range map[string]struct {
		answer []byte
		n      int    // how many records the client must return
		says   string // expected in the final error; empty if there must be none
	}{
		"the truth":                 {append(one, end(1)...), 1, ""},
		"an empty archive":          {end(0), 0, ""},
		"counts wrongly":            {append(one, end(2)...), 1, "violated the protocol"},
		"an empty batch":            {makeFrame(0x42), 0, "violated the protocol"},
		"an empty record":           {makeFrame(0x42, 0, 0, 0, 0, 1), 0, "violated the protocol"},
		"a record beyond its batch": {makeFrame(0x42, 0, 0, 0, 9, 1), 0, "violated the protocol"},
		"a cut batch":               {makeFrame(0x42, 0, 0, 0, 1, 7, 0, 0), 1, "violated the protocol"},
		"a batch of 4 GiB":          {[]byte{0xff, 0xff, 0xff, 0xff, 0x42}, 0, "violated the protocol"},
		"an acknowledgement":        {makeDoneFrame(0), 0, "violated the protocol"},
		"missing":                   {makeFrame(0x41, 2), 0, "no archive"},
		"in use":                    {makeFrame(0x41, 3), 0, "in use"},
		"stops in the middle":       {one, 1, "timeout"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, last := 0, error(nil)
			for _, err := range remote.Records(t.Context(), "server", firstAttempt(raftstore.ServerID{1}), dialScriptedServer(t, answerInOrder(c.answer))) {
				last = err
				if err == nil {
					n++
				}
			}
			if n != c.n {
				t.Fatalf("read %d records (error %v), want %d", n, last, c.n)
			}
			if (c.says == "") != (last == nil) {
				t.Fatalf("reading ended with %v, want an error: %t", last, c.says != "")
			}
			if last != nil && !strings.Contains(last.Error(), c.says) {
				t.Fatalf("reading ended with %v, want an error with %q", last, c.says)
			}
		})
	}
}

// If a server sends records endlessly, the caller can end the stream by cancelling its context.
func TestEndlessServer(t *testing.T) {
	t.Parallel()
	o := dialScriptedServer(t, func(conn net.Conn) {
		for buf := make([]byte, 1024); ; {
			if _, err := conn.Read(buf); err != nil {
				return
			}
			for {
				if _, err := conn.Write(makeFrame(0x42, 0, 0, 0, 1, 7)); err != nil {
					return
				}
			}
		}
	})
	o.Timeout = time.Hour // only the caller may end this stream
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	n, last := 0, error(nil)
	for _, err := range remote.Records(ctx, "server", firstAttempt(raftstore.ServerID{1}), o) {
		last = err
		n++
		if n == 10 {
			cancel()
		}
	}
	if n <= 10 || last == nil {
		t.Fatalf("%d records, then %v", n, last)
	}
}

// List refuses malformed names and a wrong count.
func TestLyingServerOfNames(t *testing.T) {
	t.Parallel()
	name := append([]byte{0, 1}, make([]byte, 32)...) // attempt 1, followed by a server id
	name[33] = 9
	for what, answer := range map[string][]byte{
		"attempt zero":     append(makeFrame(0x43, append([]byte{0, 0}, name[2:]...)...), makeFrame(0x44, 0, 0, 0, 0, 0, 0, 0, 1)...),
		"the zero id":      append(makeFrame(0x43, make([]byte, 34)...), makeFrame(0x44, 0, 0, 0, 0, 0, 0, 0, 1)...),
		"a name cut short": append(makeFrame(0x43, append(name, 1)...), makeFrame(0x44, 0, 0, 0, 0, 0, 0, 0, 1)...),
		"counts wrongly":   append(makeFrame(0x43, name...), makeFrame(0x44, 0, 0, 0, 0, 0, 0, 0, 2)...),
	} {
		if names, err := remote.List(t.Context(), "server", dialScriptedServer(t, answerInOrder(answer))); err == nil || names != nil {
			t.Errorf("%s: List = %v, %v; want only an error", what, names, err)
		}
	}
	names, err := remote.List(t.Context(), "server", dialScriptedServer(t, answerInOrder(append(makeFrame(0x43, name...), makeFrame(0x44, 0, 0, 0, 0, 0, 0, 0, 1)...))))
	if err != nil || len(names) != 1 || names[0].Attempt != 1 {
		t.Errorf("a sound list: %v, %v", names, err)
	}
}

// notifyingArchive says when records arrive.
type notifyingArchive struct {
	raftstore.Archive
	arrived chan struct{}
}

func (a notifyingArchive) Append(record []byte) error {
	err := a.Archive.Append(record)
	close(a.arrived)
	return err
}

// A server that stops keeps the records that were appended but never synced. Nodes up to 0.12.0 can depend on that.
func TestAStoppedServerKeepsWhatItHas(t *testing.T) {
	t.Parallel()
	root, arrived := filepath.Join(t.TempDir(), "archives"), make(chan struct{})
	on := onFiles(root, nil)
	plain := on.Make
	on.Make = func(root string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := plain(root, id)
		return notifyingArchive{a, arrived}, err
	}
	address, stop := startServer(t, on)
	a, err := remote.Create(t.Context(), address, firstAttempt(raftstore.ServerID{4}), remote.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	record := bytes.Repeat([]byte("x"), remote.MaxRecord) // more than a batch: it is sent at once
	if err := a.Append(record); err != nil {
		t.Fatal(err)
	}
	<-arrived
	stop()
	again, _ := startServer(t, onFiles(root, nil))
	n := 0
	for got, err := range remote.Records(t.Context(), again, firstAttempt(raftstore.ServerID{4}), remote.Options{}) {
		if n++; err != nil || !bytes.Equal(got, record) {
			t.Fatalf("%d bytes, %v; want the appended record", len(got), err)
		}
	}
	if n != 1 {
		t.Errorf("%d records are left; want 1", n)
	}
}

// The server lists and reads its archives, and refuses to read one that is being written. It stops when its context ends, even
// while a client is connected.
func TestServer(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "archives")
	address, stop := startServer(t, onBolt(root, nil))
	id := raftstore.ServerID{3}
	second := remote.Name{Attempt: 2, Server: id}
	write := func(n remote.Name, content string) *remote.Archive {
		t.Helper()
		a, err := remote.Create(t.Context(), address, n, remote.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { a.Close() })
		if err := a.Append([]byte(content)); err != nil {
			t.Fatal(err)
		}
		if err := a.Sync(); err != nil {
			t.Fatal(err)
		}
		return a
	}
	read := func(n remote.Name) (out string, err error) {
		for r, e := range remote.Records(t.Context(), address, n, remote.Options{}) {
			out, err = out+string(r), e
		}
		return out, err
	}
	a := write(firstAttempt(id), "one")
	if out, err := read(firstAttempt(id)); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("an archive that is being written was read: %q, %v", out, err)
	}
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	if out, err := read(firstAttempt(id)); err != nil || out != "one" {
		t.Errorf("read %q, %v", out, err)
	}
	if out, err := read(second); err == nil || !strings.Contains(err.Error(), "no archive") {
		t.Errorf("an archive that is not there: %q, %v", out, err)
	}
	b := write(second, "two")
	names, err := remote.List(t.Context(), address, remote.Options{})
	if err != nil || fmt.Sprint(names) != fmt.Sprint([]remote.Name{firstAttempt(id), second}) {
		t.Errorf("listed %v, %v", names, err)
	}
	stop()
	if err := b.Append([]byte("x")); err == nil {
		err = b.Sync()
		if err == nil {
			t.Error("a stopped server acknowledges")
		}
	}
}
