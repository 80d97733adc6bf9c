package mail

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/framing"
)

func newTestLine(t testing.TB, id *Identity) *Line {
	t.Helper()
	l, err := NewLine(id.Recipient())
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// exchangeMessages sends a request and its answer, and returns them as they were carried.
func exchangeMessages(t testing.TB, id *Identity, l *Line, body string) (request, reply []byte, opener *ReplyOpener) {
	t.Helper()
	request, opener, err := l.SealRequest(info, aad, []byte(body))
	if err != nil {
		t.Fatal(err)
	}
	got, sealer, err := id.OpenRequest(info, aad, request)
	if err != nil || string(got) != body {
		t.Fatalf("a request of %d bytes: %d bytes, %v", len(body), len(got), err)
	}
	if reply, err = sealer.Seal(aad, []byte("re: "+body)); err != nil {
		t.Fatal(err)
	}
	if got, err = opener.Open(aad, reply); err != nil || string(got) != "re: "+body {
		t.Fatalf("its reply: %d bytes, %v", len(got), err)
	}
	return request, reply, opener
}

// Concurrent requests on one Line share a single key agreement in each direction.
func TestLine(t *testing.T) {
	t.Parallel()
	id := newTestIdentity(t)
	l := newTestLine(t, id)
	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			for _, body := range []string{"", fmt.Sprint(i), strings.Repeat("y", 100_000)} {
				exchangeMessages(t, id, l, body)
			}
		})
	}
	all.Wait()
	if r, s := len(id.lines.requests.known), len(id.lines.replies.known); r != 1 || s != 1 {
		t.Errorf("%d and %d agreements for one Line", r, s)
	}
	// Another enclave with the same key, or the same after a restart, needs no memory of the Line.
	twin := &Identity{key: id.key, lines: new(lineCache)}
	exchangeMessages(t, twin, l, "elsewhere")
	largest := strings.Repeat("x", MaxPlaintext-4)
	exchangeMessages(t, id, l, largest)
	if _, _, err := l.SealRequest(nil, nil, make([]byte, MaxPlaintext+1)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("an oversized plaintext: %v", err)
	}
	if _, _, err := id.OpenRequest(nil, nil, append([]byte{lineVersion}, make([]byte, MaxSealed+saltSize)...)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("an oversized message: %v", err)
	}
	for i, err := range []error{
		secondResult(NewLine(nil)), secondResult(NewLine(new(Recipient))), thirdResult(new(Line).SealRequest(nil, nil, nil)),
	} {
		if !errors.Is(err, ErrKey) {
			t.Errorf("case %d: %v, want ErrKey", i, err)
		}
	}
	if got := fmt.Sprintf("%+v %x", l, l); got != "mail(redacted) mail(redacted)" {
		t.Errorf("a Line prints %q", got)
	}
}

func secondResult[A, B any](_ A, b B) B        { return b }
func thirdResult[A, B, C any](_ A, _ B, c C) C { return c }

func TestTamperingWithLinesIsRefused(t *testing.T) {
	t.Parallel()
	id := newTestIdentity(t)
	request, reply, opener := exchangeMessages(t, id, newTestLine(t, id), "body")
	for i := range request {
		bad := slices.Clone(request)
		bad[i] ^= 0x81
		if body, _, err := id.OpenRequest(info, aad, bad); body != nil || (!errors.Is(err, ErrOpen) && !errors.Is(err, ErrFormat)) {
			t.Fatalf("request byte %d: %q, %v", i, body, err)
		}
	}
	for i := range reply {
		bad := slices.Clone(reply)
		bad[i] ^= 0x81
		if body, err := opener.Open(aad, bad); body != nil || (!errors.Is(err, ErrOpen) && !errors.Is(err, ErrFormat)) {
			t.Fatalf("reply byte %d: %q, %v", i, body, err)
		}
	}
	for _, n := range []int{1, 33, 65, len(request) - 1} {
		if body, _, err := id.OpenRequest(info, aad, request[:n]); body != nil || (!errors.Is(err, ErrOpen) && !errors.Is(err, ErrFormat)) {
			t.Errorf("%d bytes of a request: %q, %v", n, body, err)
		}
	}
}

// Even on the same Line, a reply opens only for its own request, and both are bound to their info.
func TestLinesKeepMessagesApart(t *testing.T) {
	t.Parallel()
	id := newTestIdentity(t)
	l := newTestLine(t, id)
	request, reply, opener := exchangeMessages(t, id, l, "body")
	again, otherReply, other := exchangeMessages(t, id, l, "body")
	if bytes.Equal(request[1+keySize:], again[1+keySize:]) || bytes.Equal(reply[1+keySize:], otherReply[1+keySize:]) {
		t.Error("the same message is sealed to the same bytes")
	}
	if body, err := other.Open(aad, reply); !errors.Is(err, ErrOpen) || body != nil {
		t.Errorf("a reply opens for another request: %q, %v", body, err)
	}
	if body, err := opener.Open(aad, request); !errors.Is(err, ErrOpen) || body != nil {
		t.Errorf("a request opens as a reply: %q, %v", body, err)
	}
	if body, _, err := id.OpenRequest(info, aad, reply); !errors.Is(err, ErrOpen) || body != nil {
		t.Errorf("a reply opens as a request: %q, %v", body, err)
	}
	for name, open := range map[string]func() ([]byte, *ReplySealer, error){
		"another info": func() ([]byte, *ReplySealer, error) { return id.OpenRequest([]byte("call g"), aad, request) },
		"another aad":  func() ([]byte, *ReplySealer, error) { return id.OpenRequest(info, nil, request) },
		"another key":  func() ([]byte, *ReplySealer, error) { return newTestIdentity(t).OpenRequest(info, aad, request) },
	} {
		if body, _, err := open(); !errors.Is(err, ErrOpen) || body != nil {
			t.Errorf("OpenRequest with %s = %q, %v; want ErrOpen", name, body, err)
		}
	}
	// This forger knows the caller's reply key, but could not open the request.
	mallory := newTestIdentity(t)
	to, err := parsePublic(l.key.PublicKey().Bytes())
	if err != nil {
		t.Fatal(err)
	}
	for name, info := range map[string][]byte{"nothing": nil, "a zero mark": framing.Fields(lineReplyLabel, make([]byte, keySize), info)} {
		forged, err := (&ReplySealer{to: to, from: mallory, info: info}).Seal(aad, []byte("forged"))
		if err != nil {
			t.Fatal(err)
		}
		if body, err := opener.Open(aad, forged); !errors.Is(err, ErrOpen) || body != nil {
			t.Errorf("a forgery with %s opens: %q, %v", name, body, err)
		}
	}
}

// An attacker records all traffic, and obtains the enclave's key later. The requests then open, but the replies do not, once
// the enclave has dropped the key agreement.
func TestRepliesStaySecretAfterAKeyLeak(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		id := newTestIdentity(t)
		request, reply, _ := exchangeMessages(t, id, newTestLine(t, id), "body")
		thief := &Identity{key: id.key, lines: new(lineCache)}
		if body, _, err := thief.OpenRequest(info, aad, request); err != nil || string(body) != "body" {
			t.Fatalf("the attack does not begin: %q, %v", body, err)
		}
		enc, err := encapsulatedKeyOf(reply)
		if err != nil {
			t.Fatal(err)
		}
		a, err := decapsulateAgreement(thief.key, enc)
		if err != nil {
			t.Fatal(err)
		}
		_, sealer, err := thief.OpenRequest(info, aad, request)
		if err != nil {
			t.Fatal(err)
		}
		if body, _, err := a.open(sealer.info, aad, reply); !errors.Is(err, ErrOpen) || body != nil {
			t.Errorf("the reply opens: %q, %v", body, err)
		}
		time.Sleep(2*LineTime + time.Second)
		synctest.Wait()
		if r, s := len(id.lines.requests.known), len(id.lines.replies.known); r+s != 0 {
			t.Errorf("%d and %d agreements are remembered", r, s)
		}
	})
}

func TestAgreementsAreBounded(t *testing.T) {
	t.Parallel()
	var s agreementCache
	for i := range maxCachedAgreements + 100 {
		if _, err := s.getOrCreate([keySize]byte{byte(i), byte(i >> 8)}, func() (*agreement, error) { return new(agreement), nil }); err != nil {
			t.Fatal(err)
		}
	}
	if len(s.known) != maxCachedAgreements {
		t.Errorf("%d are remembered", len(s.known))
	}
}

func BenchmarkExchange(b *testing.B) {
	id := newTestIdentity(b)
	l := newTestLine(b, id)
	b.Run("line", func(b *testing.B) {
		for b.Loop() {
			exchangeMessages(b, id, l, "body")
		}
	})
	b.Run("single", func(b *testing.B) {
		for b.Loop() {
			sealed, opener := sealTestRequest(b, id, "body")
			_, sealer, err := id.OpenRequest(info, aad, sealed)
			if err != nil {
				b.Fatal(err)
			}
			answer, err := sealer.Seal(aad, []byte("re: body"))
			if err != nil {
				b.Fatal(err)
			}
			if _, err := opener.Open(aad, answer); err != nil {
				b.Fatal(err)
			}
		}
	})
}
