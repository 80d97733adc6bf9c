package wire

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"math"
	"reflect"
	"strings"
	"testing"
)

var id = ID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}

const (
	idHex   = "500102030405060708090a0b0c0d0e0f10"
	zeroHex = "5000000000000000000000000000000000"
)

// TestMessages freezes the encoding, for clients in other languages.
func TestMessages(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		message any
		want    string
	}{
		{&Front{}, "a102" + zeroHex},
		{&Front{Had: 7, HadID: id, At: 1_800_000_000}, "a3010702" + idHex + "031a6b49d200"},
		{&Poll{}, "a102" + zeroHex},
		{&Poll{After: 7, AfterID: id, Seen: 9, Wait: 40, Topic: "t", GiveUp: &Letter{2, id, ID{}, 0}},
			"a6010702" + idHex + "031828046174" + "0509" + "06a3010202" + idHex + "03" + zeroHex},
		{&Reply{}, "a204" + zeroHex + "07" + zeroHex},
		{&Reply{Code: Full, Detail: "d", Last: 1, LastID: id, LastVoid: true, Posts: []Post{{Number: 1, ID: id, Topic: "t", Answers: id, Posted: 5, Body: []byte("b")}}, Dropped: 3},
			"a8016466756c6c02616403" + "0104" + idHex + "0581a6010102" + idHex + "03617404" + idHex + "0505064162" + "060307" + zeroHex + "08f5"},
	} {
		raw, err := Marshal(tc.message)
		if err != nil || hex.EncodeToString(raw) != tc.want {
			t.Errorf("%+v: %x, %v, want %s", tc.message, raw, err, tc.want)
			continue
		}
		back := reflect.New(reflect.TypeOf(tc.message).Elem()).Interface()
		if err := Unmarshal(raw, back); err != nil || !reflect.DeepEqual(back, tc.message) {
			t.Errorf("%+v comes back as %+v, %v", tc.message, back, err)
		}
	}
}

func TestStreams(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	if err := Write(&out, &Reply{Last: math.MaxUint64}); err != nil {
		t.Fatal(err)
	}
	whole := out.String() + "behind it"
	in := strings.NewReader(whole)
	if r, err := ReadReply(in); err != nil || r.Last != math.MaxUint64 {
		t.Errorf("ReadReply = %+v, %v; want Last = MaxUint64", r, err)
	}
	if rest, err := io.ReadAll(in); err != nil || string(rest) != "behind it" {
		t.Errorf("bytes after the reply = %q, %v; want \"behind it\"", rest, err)
	}
	for n := range out.Len() {
		if _, err := ReadReply(strings.NewReader(whole[:n])); !errors.Is(err, ErrMessage) {
			t.Errorf("%d bytes of a reply: %v", n, err)
		}
	}
	// Unknown fields are allowed in a reply, but not in a request.
	later, err := hex.DecodeString("00000003" + "a11863f5")
	if err != nil {
		t.Fatal(err)
	}
	later = append(later[:3], append([]byte{4}, later[4:]...)...) // sets the length to 4; the contents are {99: true}
	if _, err := ReadReply(bytes.NewReader(later)); err != nil {
		t.Errorf("a reply with a later member: %v", err)
	}
	if _, err := ReadFront(bytes.NewReader(later)); !errors.Is(err, ErrMessage) {
		t.Errorf("a request with a later member: %v", err)
	}
	if _, err := ReadFront(strings.NewReader("\xff\xff\xff\xff")); !errors.Is(err, ErrMessage) {
		t.Errorf("a length of 4 GiB: %v", err)
	}
}

func FuzzReadReply(f *testing.F) {
	var out bytes.Buffer
	if err := Write(&out, &Reply{Posts: []Post{{Body: []byte("b")}}}); err != nil {
		f.Fatal(err)
	}
	f.Add(out.Bytes())
	f.Fuzz(func(t *testing.T, raw []byte) {
		if r, err := ReadReply(bytes.NewReader(raw)); err == nil && len(r.Posts) > MaxPosts {
			t.Fatal("too many posts")
		}
		_, _ = ReadFront(bytes.NewReader(raw))
	})
}
