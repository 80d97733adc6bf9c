package exchange

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/framing"
)

// encodeTestRequest returns a request frame as a client writes it.
func encodeTestRequest(id uint32, path, body string) []byte {
	frame := append(beginMessage(nil, kindRequest, http.Header{"A": {"b"}}, "POST", path, "node"), body...)
	finishMessage(frame, id)
	return frame
}

func joinFrames(frames ...[]byte) []byte { return bytes.Join(frames, nil) }

// corruptRequest returns a request frame in which from is replaced by to, of the same length.
func corruptRequest(from, to string) []byte {
	return bytes.Replace(encodeTestRequest(1, "/", ""), []byte(from), []byte(to), 1)
}

// The server closes the connection of a client that violates the format or a limit.
func TestBadClients(t *testing.T) {
	huge := framing.AppendHead(nil, kindRequest, int(kindRequest.maxContentSize())+1)
	headless := framing.AppendHead(nil, kindRequest, 8)
	headless = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(headless, 1), 99)
	var tooManyRequests []byte
	for id := range uint32(MaxRequests + 1) {
		tooManyRequests = append(tooManyRequests, encodeTestRequest(id+1, "/wait", "")...)
	}
	for name, tc := range map[string]struct {
		say     []byte        // what the client sends
		answers int           // the number of responses; a protocol error may close the connection before all are sent
		after   time.Duration // when the server closes; its read timeout is 7 s, and its idle timeout a minute
		silent  bool          // the connection ends by a timeout, so the server must not log a protocol error
	}{
		"a huge frame":            {say: huge},
		"an unknown kind":         {say: controlFrame(9, 1)},
		"a server's frame":        {say: controlFrame(kindPong, 1)},
		"a short frame":           {say: append(framing.AppendHead(nil, kindPing, 2), 0, 0)},
		"a long cancellation":     {say: append(framing.AppendHead(nil, kindCancel, 6), 0, 0, 0, 0, 0, 0)},
		"HTTP/2":                  {say: []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")},
		"HTTP/1.1":                {say: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n")},
		"no head":                 {say: headless},
		"id 0":                    {say: encodeTestRequest(0, "/", "")},
		"the same request twice":  {say: joinFrames(encodeTestRequest(1, "/", ""), encodeTestRequest(1, "/", "")), answers: 1},
		"an older id":             {say: joinFrames(encodeTestRequest(2, "/", ""), encodeTestRequest(1, "/", "")), answers: 1},
		"one request too many":    {say: tooManyRequests},
		"a line break":            {say: corruptRequest("b", "\n")},
		"a header in small":       {say: corruptRequest("A", "a")}, // a lower-case header name
		"a header with a space":   {say: corruptRequest("A", " ")},
		"a target without a path": {say: encodeTestRequest(1, "https://a", "")},
		"a method in small":       {say: corruptRequest("POST", "post")}, // a lower-case method
		"cancelled before asked":  {say: joinFrames(controlFrame(kindCancel, 7), encodeTestRequest(1, "/", "")), answers: 1, after: time.Minute + lingerTime, silent: true},
		"half a head":             {say: huge[:3], after: 7 * time.Second, silent: true},
		"half a request":          {say: encodeTestRequest(1, "/", "12345")[:30], after: 7 * time.Second, silent: true},
		"one and a half":          {say: joinFrames(encodeTestRequest(1, "/", ""), encodeTestRequest(2, "/", "12345")[:30]), answers: 1, after: 7 * time.Second, silent: true},
		"silence":                 {after: time.Minute + lingerTime, silent: true},
	} {
		t.Run(name, func(t *testing.T) {
			runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/wait" {
					<-r.Context().Done()
				}
			}, func(b *fixture) {
				conn, err := b.dial(b.Context(), "", "")
				if err != nil {
					b.Fatal(err)
				}
				defer conn.Close()
				began := time.Now()
				go conn.Write(tc.say)
				answers := 0
				for {
					k, n, err := framing.ReadHead[kind](conn)
					if err != nil {
						break
					}
					if _, err := io.CopyN(io.Discard, conn, n); err != nil {
						b.Fatal(err)
					}
					if k == kindResponse {
						answers++
					}
				}
				took := time.Since(began)
				if answers > tc.answers {
					b.Errorf("got %d responses, want at most %d", answers, tc.answers)
				}
				if tc.silent && answers < tc.answers {
					b.Errorf("got %d responses, want %d", answers, tc.answers)
				}
				if took != tc.after {
					b.Errorf("the connection ended after %v, want %v", took, tc.after)
				}
				synctest.Wait()
				if told := strings.Contains(b.log.String(), ErrFrame.Error()); told == tc.silent {
					b.Errorf("server log = %q, want a protocol error in it: %t", b.log, !tc.silent)
				}
			})
		})
	}
}

// The server closes the connection of a client that has not read its response for chunkTimeout.
func TestClientThatNeverReadsIsDisconnected(t *testing.T) {
	runWithServer(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, MaxBody)) }, func(b *fixture) {
		conn, err := b.dial(b.Context(), "", "")
		if err != nil {
			b.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write(encodeTestRequest(1, "/", "")); err != nil {
			b.Fatal(err)
		}
		time.Sleep(chunkTimeout + time.Second)
		synctest.Wait()
		if len(b.server.conns) != 0 {
			b.Error("the connection stays open")
		}
	})
}

// runWithFakeServer runs a test whose client is served by say.
func runWithFakeServer(t *testing.T, say func(conn net.Conn), test func(b *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := &fixture{T: t}
		b.pool = NewPool(func(context.Context, string, string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			b.dialed.Add(1)
			go func() {
				defer theirs.Close()
				say(theirs)
			}()
			return ours, nil
		})
		test(b)
		b.pool.Retire()
		time.Sleep(time.Minute) // for the other end
	})
}

// encodeTestResponse returns a response frame as a server writes it.
func encodeTestResponse(id uint32, status, body string) []byte {
	frame := append(beginMessage(nil, kindResponse, nil, status), body...)
	finishMessage(frame, id)
	return frame
}

// The client accepts only a well-formed response to its own request.
func TestBadServers(t *testing.T) {
	for name, tc := range map[string]struct {
		say  []byte
		want string
	}{
		"an answer":               {encodeTestResponse(1, "200", "x"), "200 x"},
		"to another request":      {encodeTestResponse(2, "200", "x"), "unexpected response"},
		"an interim answer":       {encodeTestResponse(1, "103", ""), "status"},
		"a status too high":       {encodeTestResponse(1, "1000", ""), "status"},
		"a word for a status":     {encodeTestResponse(1, "yes", ""), "status"},
		"a client's frame":        {controlFrame(kindRequest, 1), "malformed"},
		"half an answer":          {encodeTestResponse(1, "200", "x")[:12], "lost"},
		"nothing":                 {nil, "lost"},
		"a huge answer":           {framing.AppendHead(nil, kindResponse, int(kindResponse.maxContentSize())+1), "malformed"},
		"always the end":          {controlFrame(kindClosing, 0), "accepts no more requests"}, // every connection announces that it is closing
		"the end after an answer": {joinFrames(encodeTestResponse(1, "200", "x"), controlFrame(kindClosing, 1)), "200 x"},
	} {
		t.Run(name, func(t *testing.T) {
			runWithFakeServer(t, func(conn net.Conn) {
				if _, _, err := framing.ReadHead[kind](conn); err != nil {
					return
				}
				go io.Copy(io.Discard, conn)
				_, _ = conn.Write(tc.say)
				time.Sleep(time.Second)
			}, func(b *fixture) {
				if got := b.sendRequest(b.Context(), "/", ""); !strings.Contains(got, tc.want) {
					b.Errorf("%s, want %s", got, tc.want)
				}
			})
		})
	}
}

// If the server stops responding without closing the connection, a request fails when the client's ping times out.
func TestSilentServer(t *testing.T) {
	runWithFakeServer(t, func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }, func(b *fixture) {
		began := time.Now()
		if got := b.sendRequest(b.Context(), "/", ""); !strings.Contains(got, "silence") || time.Since(began) != pingInterval+pongTimeout {
			b.Errorf("after %v: %s", time.Since(began), got)
		}
	})
}

// A ping is answered while a request is at work, so the client goes on waiting.
func TestSlowServer(t *testing.T) {
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(5 * time.Minute)
		echoBody(w, r)
	}, func(b *fixture) {
		if got := b.sendRequest(b.Context(), "/", "x"); got != "200 x" {
			b.Errorf("response of a slow handler = %q, want 200 x", got)
		}
	})
}

// FuzzFrames checks that no input makes the parser panic or accept an invalid header, and that a parsed message can be encoded
// and parsed again.
func FuzzFrames(f *testing.F) {
	f.Add(encodeTestRequest(1, "/v1/keys", `{"name":"db"}`))
	f.Add(encodeTestResponse(7, "200", "{}"))
	f.Add(joinFrames(controlFrame(kindPing, 1), controlFrame(kindCancel, 2), controlFrame(kindClosing, 3)))
	f.Add(corruptRequest("A", "\x00"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		ours, theirs := net.Pipe()
		defer ours.Close()
		theirs.Close()
		in := NewInput(ours, time.Second)
		in.Reset(bytes.NewReader(raw))
		for {
			k, id, contents, err := in.readFrame(func(kind) bool { return true }, func(kind, int) error { return nil })
			if err != nil {
				return
			}
			for words := 1; words <= 3; words += 2 { // the start line has one field in a response, and three in a request
				m, err := parseMessage(contents, words)
				if err != nil {
					continue
				}
				if !headerFits(m.header) && len(contents) < MaxHead/4 {
					t.Fatalf("an unusable header was taken: %q", m.header)
				}
				frame := append(beginMessage(nil, k, m.header, m.startLine[:words]...), m.body...)
				finishMessage(frame, id)
				again, err := parseMessage(frame[framing.HeadSize+idSize:], words)
				if err != nil || again.startLine != m.startLine || len(again.header) != len(m.header) || !bytes.Equal(again.body, m.body) {
					t.Fatalf("%+v became %+v, %v", m, again, err)
				}
			}
		}
	})
}

// If a client reads no responses, the server stops reading its requests after about MaxRequests.
func TestUnreadAnswers(t *testing.T) {
	runWithServer(t, echoBody, func(b *fixture) {
		conn, err := b.dial(b.Context(), "", "")
		if err != nil {
			b.Fatal(err)
		}
		defer conn.Close()
		var taken atomic.Uint32
		go func() {
			for id := uint32(1); id < 9*MaxRequests; id++ {
				if _, err := conn.Write(encodeTestRequest(id, "/", "")); err != nil {
					return
				}
				taken.Store(id)
			}
		}()
		synctest.Wait()
		if n := taken.Load(); n > MaxRequests+2 {
			b.Errorf("%d answers wait for a client that reads none", n)
		}
	})
}

// If the server reads nothing, a request of any size still returns as soon as its context ends.
func TestServerThatStopsReadingDoesNotBlockCallers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, size := range []int{0, MaxBody} {
			ours, theirs := net.Pipe()
			b := &fixture{T: t, pool: NewPool(func(context.Context, string, string) (net.Conn, error) { return ours, nil })}
			for range 2 { // the first one writes, and the second waits for its turn
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				begun := time.Now()
				if got := b.sendRequest(ctx, "/", strings.Repeat("x", size)); got != "error: "+context.DeadlineExceeded.Error() || time.Since(begun) != time.Second {
					t.Errorf("%d bytes: %s after %v", size, got, time.Since(begun))
				}
				cancel()
			}
			theirs.Close()
		}
	})
}
