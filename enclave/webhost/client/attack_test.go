package client_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/policy"
)

// message is a request that the host has seen.
type message struct {
	path string
	body []byte
}

// forwardRequest sends a request on as an honest host does, and returns the answer.
func forwardRequest(next http.Handler, m message) *httptest.ResponseRecorder {
	out := httptest.NewRecorder()
	next.ServeHTTP(out, httptest.NewRequest(http.MethodPost, "/"+m.path, bytes.NewReader(m.body)))
	return out
}

// tapTraffic makes the host record all messages, and pass their responses through change, unless that is nil.
func (w *world) tapTraffic(change func(m message, answer []byte) []byte) *[]message {
	seen := new([]message)
	w.setProxy(func(next http.Handler, out http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			next.ServeHTTP(out, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			w.t.Error(err)
		}
		m := message{routeOf(r), body}
		*seen = append(*seen, m)
		got := forwardRequest(next, m)
		answer := got.Body.Bytes()
		if change != nil {
			answer = change(m, answer)
		}
		out.WriteHeader(got.Code)
		_, _ = out.Write(answer)
	})
	return seen
}

// The host tampers with the attestation: it shows its own enclave, puts its own key beside genuine evidence, replays old evidence, or returns
// nothing. The client must refuse each, and send no message.
func TestHostShowsAnotherKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	own := mustGet[*mail.Identity](t)(mail.NewIdentity(mustGet[secret.Key](t)(secret.Random(32))))
	spy := w.newSource(w.launchEnclave(sim.App("spy")), own)
	record := func(query string) []byte {
		out := httptest.NewRecorder()
		w.host.ServeHTTP(out, httptest.NewRequest(http.MethodGet, "/attestation"+query, nil))
		return out.Body.Bytes()
	}
	earlier, earliest := record("?challenge="+string(bytes.Repeat([]byte("ab"), 32))), record("")
	change := func(raw []byte, member string, value any) []byte {
		var d map[string]any
		if err := json.Unmarshal(raw, &d); err != nil {
			t.Fatal(err)
		}
		d[member] = value
		return mustGet[[]byte](t)(json.Marshal(d))
	}
	denied := func(err error) bool { _, ok := errors.AsType[*policy.Denied](err); return ok }
	is := func(want error) func(error) bool { return func(err error) bool { return errors.Is(err, want) } }
	for name, tc := range map[string]struct {
		serve func(honest http.Handler, out http.ResponseWriter, r *http.Request)
		want  func(error) bool
	}{
		"of an enclave of its own, for this challenge": {func(_ http.Handler, out http.ResponseWriter, r *http.Request) {
			mustGet[*webhost.Host](t)(webhost.New(webhost.Config{Attestation: spy})).ServeHTTP(out, r)
		}, denied},
		"beside genuine evidence": {func(honest http.Handler, out http.ResponseWriter, r *http.Request) {
			got := httptest.NewRecorder()
			honest.ServeHTTP(got, r)
			_, _ = out.Write(change(got.Body.Bytes(), "public_key", own.Recipient().Bytes()))
		}, is(attested.ErrOtherKey)},
		"with evidence made for somebody else": {func(_ http.Handler, out http.ResponseWriter, _ *http.Request) { _, _ = out.Write(earlier) }, is(attested.ErrOld)},
		"with evidence of any age":             {func(_ http.Handler, out http.ResponseWriter, _ *http.Request) { _, _ = out.Write(earliest) }, is(attested.ErrOld)},
		"with nothing":                         {func(http.Handler, http.ResponseWriter, *http.Request) {}, is(attested.ErrDocument)},
	} {
		sealed := 0
		w.setProxy(func(next http.Handler, out http.ResponseWriter, r *http.Request) {
			if routeOf(r) == "attestation" {
				tc.serve(next, out, r)
				return
			}
			sealed++
			next.ServeHTTP(out, r)
		})
		if _, err := w.newUser(nil, nil).Call(t.Context(), "echo", []byte("secret")); !tc.want(err) || sealed > 0 {
			t.Errorf("%s: %v, and %d messages were sent", name, err, sealed)
		}
	}
	// The evidence is genuine, but the client has already seen a later TCB evaluation.
	w.setProxy(nil)
	ada := w.newUser(nil, nil)
	w.checkEcho(ada, "x")
	later := bytes.Replace(ada.state, []byte(`"evaluation": `), []byte(`"evaluation": 9`), 1)
	if _, err := w.newUser(ada.sender, later).Connect(t.Context()); !errors.Is(err, client.ErrCollateral) {
		t.Errorf("older collateral: %v", err)
	}
}

// The host truncates, joins, misroutes and replays genuine messages. The app still gets each one once and in order.
func TestHostCannotReplayOrReorderMessages(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	seen := w.tapTraffic(nil)
	ada, bob := w.newUser(nil, nil), w.newUser(nil, nil)
	for _, body := range []string{"1", "2", "3"} {
		if _, err := ada.Send(t.Context(), "later", []byte(body)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := bob.Send(t.Context(), "later", []byte("b")); err != nil {
		t.Fatal(err)
	}
	letters := *seen
	if len(letters) != 4 {
		t.Fatalf("the host recorded %d messages, want 4", len(letters))
	}
	a, b := letters[0].body, letters[3].body
	// The first 36 bytes of a message are its header and its encapsulated key.
	for name, m := range map[string]message{
		"cut": {"deliver", a[:len(a)-1]}, "cut to its key": {"deliver", a[:36]}, "joined": {"deliver", append(bytes.Clone(a), b...)},
		"the head of one on another": {"deliver", append(bytes.Clone(a[:36]), b[36:]...)}, "to another resource": {"poll", a}, "changed": {"deliver", append([]byte{3, 2}, a[2:]...)},
	} {
		if got := forwardRequest(w.host, m); got.Code != http.StatusBadRequest {
			t.Errorf("%s: status %d", name, got.Code)
		}
	}
	for range 2 { // replay all messages twice
		for _, m := range letters {
			forwardRequest(w.host, m)
		}
	}
	var got []byte
	for range 4 {
		l := mustGet[*mailbox.Letter](t)(w.box.Next(t.Context()))
		got = append(got, l.Body...)
		if err := l.Acknowledge(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
	}
	if string(got) != "123b" && string(got) != "1b23" && string(got) != "12b3" {
		t.Errorf("the app got %q", got)
	}
	if _, err := ada.Send(t.Context(), "later", []byte("4")); err != nil {
		t.Fatal(err)
	}
	if l := mustGet[*mailbox.Letter](t)(w.box.Next(t.Context())); string(l.Body) != "4" {
		t.Errorf("something else came before the fourth message: %q", l.Body)
	}
}

// The host reports a failure, and delivers the message after its sender has abandoned it. The app must not get it.
func TestAbandonedMessageCannotBeDeliveredLate(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	w.checkEcho(ada, "x")
	var held message
	w.setProxy(func(next http.Handler, out http.ResponseWriter, r *http.Request) {
		if routeOf(r) == "deliver" && held.body == nil {
			body, err := io.ReadAll(r.Body)
			if err != nil {
				t.Error(err)
			}
			held = message{"deliver", body}
			http.Error(out, "gone", http.StatusNotFound)
			return
		}
		next.ServeHTTP(out, r)
	})
	if _, err := ada.Send(t.Context(), "later", []byte("sell")); !errors.Is(err, client.ErrUnknown) {
		t.Fatalf("a message without an answer: %v", err)
	}
	if taken, err := ada.Taken(t.Context(), "later"); taken || err != nil {
		t.Fatalf("Taken = %v, %v; want false", taken, err)
	}
	forwardRequest(w.host, held)
	if _, err := ada.Send(t.Context(), "later", []byte("keep")); err != nil {
		t.Fatal(err)
	}
	forwardRequest(w.host, held)
	if l := mustGet[*mailbox.Letter](t)(w.box.Next(t.Context())); string(l.Body) != "keep" {
		t.Errorf("the app got what its sender had given up: %q", l.Body)
	}
}

// The client accepts only the enclave's own response to this very message.
func TestHostForgesAnswers(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var earlier []byte
	w.tapTraffic(func(_ message, answer []byte) []byte { earlier = answer; return answer })
	w.checkEcho(w.newUser(nil, nil), "somebody else's")
	own := mustGet[*mail.Identity](t)(mail.NewIdentity(mustGet[secret.Key](t)(secret.Random(32))))
	otherSender := mustGet[*mail.Sender](t)(mail.NewRandomSender())
	letter, _, err := otherSender.Seal(own.Recipient(), nil, mail.NewHeading("t"), nil)
	if err != nil {
		t.Fatal(err)
	}
	l := mustGet[*mail.Letter](t)(own.OpenLetter(bytes.NewReader(letter), nil))
	forged := mustGet[[]byte](t)(l.ReturnAddress().Seal(nil, 1, []byte("\x00\x00\x00\x01\xa0")))
	for name, change := range map[string]func(answer []byte) []byte{
		"an earlier one": func([]byte) []byte { return earlier }, "one of its own": func([]byte) []byte { return forged }, "none": func([]byte) []byte { return nil },
		"half": func(a []byte) []byte { return a[:len(a)/2] }, "a changed one": func(a []byte) []byte { a[len(a)-1] ^= 1; return a },
	} {
		ada := w.newUser(nil, nil)
		w.tapTraffic(func(m message, answer []byte) []byte {
			if m.path == "deliver" {
				return change(answer)
			}
			return answer
		})
		if _, err := ada.Send(t.Context(), "echo", []byte("x")); !errors.Is(err, client.ErrUnknown) {
			t.Errorf("%s: Send = %v, want ErrUnknown", name, err)
		}
		w.setProxy(nil)
		if taken, err := ada.Taken(t.Context(), "echo"); err != nil || !taken {
			t.Errorf("%s: the message was taken, and the client finds out %v, %v", name, taken, err)
		}
		post := mustGet[*client.Post](t)(ada.Next(t.Context()))
		if string(post.Body) != "x" {
			t.Errorf("%s: the genuine response = %q, want \"x\"", name, post.Body)
		}
	}
}

// If the host truncates a streamed response, the reader gets the first part, and then an error.
func TestHostCutsStreams(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	const size = 1 << 20
	for name, keep := range map[string]int{"between two chunks": 4 + 32 + 5*(64<<10+16), "within one": 500_000} {
		w.tapTraffic(func(_ message, answer []byte) []byte { return answer[:min(keep, len(answer))] })
		back, err := w.newUser(nil, nil).Stream(t.Context(), "count", io.NewSectionReader(zeroAt{}, 0, size))
		if err != nil {
			t.Fatal(err)
		}
		n, err := io.Copy(io.Discard, back)
		if n == 0 || n >= size || (!errors.Is(err, mail.ErrCut) && !errors.Is(err, mail.ErrOpen)) {
			t.Errorf("%s: %d bytes, %v", name, n, err)
		}
		back.Close()
	}
}

// The host delivers a message twice, and returns only the second response. The client must not take that for an empty stream.
func TestHostDropsAStreamedAnswer(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	w.checkStream(ada, 1)
	w.setProxy(func(next http.Handler, out http.ResponseWriter, r *http.Request) {
		letter, _ := io.ReadAll(r.Body)
		for _, to := range []http.ResponseWriter{httptest.NewRecorder(), out} {
			r.Body = io.NopCloser(bytes.NewReader(letter))
			next.ServeHTTP(to, r)
		}
	})
	back, err := ada.Stream(t.Context(), "count", io.NewSectionReader(zeroAt{}, 0, 1000))
	if err != nil {
		t.Fatal(err)
	}
	defer back.Close()
	if n, err := io.Copy(io.Discard, back); !errors.Is(err, client.ErrAnswerLost) {
		t.Errorf("%d bytes of 1000 came back: %v", n, err)
	}
	w.setProxy(nil)
	w.checkStream(ada, 5)
}

// Clients detect a rollback of the app's store with their next message or poll, even after their own restart.
func TestSendersDetectAStoreRollback(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	writer, reader := w.newUser(nil, nil), w.newUser(nil, nil)
	w.checkEcho(writer, "1")
	w.checkEcho(reader, "1")
	old := w.files.Clone()
	if _, err := writer.Send(t.Context(), "later", []byte("2")); err != nil {
		t.Fatal(err)
	}
	w.checkEcho(reader, "2")
	w.restartOn(old)
	writer, reader = w.restartUser(writer), w.restartUser(reader)
	if _, err := writer.Send(t.Context(), "later", []byte("3")); !errors.Is(err, client.ErrRolledBack) {
		t.Errorf("Send after the rollback = %v, want ErrRolledBack", err)
	}
	if _, err := reader.Next(t.Context()); !errors.Is(err, client.ErrRolledBack) {
		t.Errorf("Next after the rollback = %v, want ErrRolledBack", err)
	}
	if err := reader.Resume(t.Context(), "echo"); err != nil {
		t.Fatal(err)
	}
	w.checkEcho(reader, "3")
}

// A client detects that its own state is outdated, as after a restore from a backup, or when it runs twice.
func TestRolledBackClientStateIsDetected(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	w.checkEcho(ada, "1")
	old := ada.state
	w.checkEcho(ada, "2")
	w.checkEcho(ada, "3")
	twin := w.newUser(ada.sender, old)
	if _, err := twin.Next(t.Context()); !errors.Is(err, client.ErrMissed) {
		t.Errorf("Next with an outdated state = %v, want ErrMissed", err)
	}
	if _, err := twin.Send(t.Context(), "echo", nil); !errors.Is(err, client.ErrStale) {
		t.Errorf("Send with a used sequence number = %v, want ErrStale", err)
	}
	if err := twin.Resume(t.Context(), "echo"); err != nil {
		t.Fatal(err)
	}
	w.checkEcho(twin, "4")
}

// A sender that has its key but has lost its state continues after Recall, and still detects a later rollback of the app's
// store.
func TestStateIsLost(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	w.checkEcho(ada, "1")
	if _, err := ada.Send(t.Context(), "later", []byte("2")); err != nil {
		t.Fatal(err)
	}
	old := w.files.Clone()
	moved := w.newUser(ada.sender, nil)
	if err := moved.Recall(t.Context(), "echo"); err != nil {
		t.Fatal(err)
	}
	w.checkEcho(moved, "3")
	w.restartOn(old)
	moved = w.restartUser(moved)
	if err := moved.Recall(t.Context(), "later"); err != nil { // the client has no state for this topic yet
		t.Fatal(err)
	}
	if got := moved.Topics(); !slices.Equal(got, []string{"echo", "later"}) {
		t.Errorf("Topics = %q, want echo and later", got)
	}
	if _, err := moved.Send(t.Context(), "later", []byte("4")); !errors.Is(err, client.ErrRolledBack) {
		t.Errorf("an app whose store was put back: %v", err)
	}
}
