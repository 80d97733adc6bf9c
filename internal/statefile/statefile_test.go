package statefile

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/strictjson"
)

// list is a file that its program reads and writes again.
type list struct {
	Items []item `json:"items"`
	rest  Rest
}

type item struct {
	Name  string `json:"name,omitempty"`
	Count uint64 `json:"count,omitempty"`
	rest  Rest
}

func (l *list) UnmarshalJSON(raw []byte) (err error) {
	type known list
	l.rest, err = Split(raw, (*known)(l))
	return err
}

func (l list) MarshalJSON() ([]byte, error) {
	type known list
	return l.rest.Join(known(l))
}

func (i *item) UnmarshalJSON(raw []byte) (err error) {
	type known item
	i.rest, err = Split(raw, (*known)(i))
	return err
}

func (i item) MarshalJSON() ([]byte, error) {
	type known item
	return i.rest.Join(known(i))
}

// An older program edits a file that a later release wrote. The fields that it does not know survive, at every level.
func TestRewritePreservesUnknownFields(t *testing.T) {
	t.Parallel()
	const later = "\ufeff" + `{"version":1,"note":{"by":["x",{"y":null}]},"items":[{"name":"a","count":1,"tags":["t"]},{"kind":"k"},{}]}`
	var l list
	if err := Read([]byte(later), 1, &l); err != nil {
		t.Fatal(err)
	}
	l.Items[0].Count = 2
	l.Items = append(l.Items, item{Name: "b"})
	raw, err := json.Marshal(l)
	if err != nil {
		t.Fatal(err)
	}
	want := `{"items":[{"name":"a","count":2,"tags":["t"]},{"kind":"k"},{},{"name":"b"}],"note":{"by":["x",{"y":null}]},"version":1}`
	if string(raw) != want {
		t.Errorf("got  %s\nwant %s", raw, want)
	}
	var again list
	if err := Read(raw, 1, &again); err != nil || !reflect.DeepEqual(again.rest, l.rest) || len(again.Items) != 4 {
		t.Errorf("reading the rewritten file = %+v, %v; want four items and the same unknown fields", again, err)
	}
}

func TestRead(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]error{
		`{"items":[]}`:                         nil,
		`{"items":[],"version":1}`:             nil,
		`{"items":[],"version":3}`:             nil,
		`{"items":[],"version":4}`:             ErrLater,
		`{"version":4,"items":"another form"}`: ErrLater,
		`{"items":[],"version":0}`:             strictjson.ErrForm,
		`{"items":[],"version":"3"}`:           strictjson.ErrForm,
		`{"items":[],"version":-1}`:            strictjson.ErrForm,
		`{"items":[],"Version":9}`:             strictjson.ErrForm,
		`{"items":[],"items":[]}`:              strictjson.ErrForm,
		`{"items":"x"}`:                        strictjson.ErrForm,
		`{"items":[]} {}`:                      strictjson.ErrForm,
		``:                                     strictjson.ErrForm,
	} {
		var l list
		if err := Read([]byte(text), 3, &l); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", text, err, want)
		}
	}
	if err := Read([]byte(`{"version":4}`), 3, &list{}); !strings.Contains(err.Error(), "update this program") {
		t.Errorf("the refusal does not say what to do: %v", err)
	}
	if err := Read([]byte{'{', 0, 0, '}'}, 3, &list{}); err == nil {
		t.Error("bytes that are no text were read")
	}
}

func TestSplitRefuses(t *testing.T) {
	t.Parallel()
	for _, text := range []string{`[]`, `{"name":1}`, `{`} {
		if rest, err := Split([]byte(text), &struct {
			Name string `json:"name"`
		}{}); err == nil || rest != nil {
			t.Errorf("Split(%s) = %v, want only an error", text, rest)
		}
	}
	if raw, err := (Rest{"x": json.RawMessage("1")}).Join(make(chan int)); err == nil || raw != nil {
		t.Errorf("Join of a channel = %s, want only an error", raw)
	}
}
