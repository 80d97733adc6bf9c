package revision

import (
	"encoding/json"
	"errors"
	"math"
	"reflect"
	"testing"
	"time"
)

// word is an enumeration that gained values in revisions 3 and 4.
type word string

func (w word) Since() uint64 { return map[word]uint64{"newer": 3, "newest": 4}[w] }

type leaf struct {
	Size int  `json:"size"`
	Lag  *int `json:"lag,omitempty"`
	Word word `json:"word,omitempty"`
	New  int  `json:"new,omitempty" since:"3"`
}

type message struct {
	_      struct{}
	Name   string    `json:"name"`
	Bytes  []byte    `json:"bytes"`
	Time   time.Time `json:"time"`
	One    leaf      `json:"one"`
	Two    *leaf     `json:"two,omitempty"`
	Many   []leaf    `json:"many"`
	Pairs  [2]leaf   `json:"pairs"`
	Any    any       `json:"any,omitempty"`
	Must   []string  `json:"must,omitempty" since:"3"`
	Hint   string    `json:"hint,omitempty" since:"3,hint"`
	Deep   *leaf     `json:"deep,omitempty" since:"2,hint"`
	Signed bool      `json:"signed,omitempty" since:"4,signed"`
	hidden leaf
}

// order is a request whose required revision depends on its value.
type order struct {
	Kind string `json:"kind"`
}

func (o order) Since() uint64 { return map[string]uint64{"new": 5}[o.Kind] }

func TestOfReportsRequiredRevisions(t *testing.T) {
	t.Parallel()
	for kind, want := range map[string]uint64{"old": 1, "new": 5} {
		if needs, uses := Of(&order{kind}); needs != want || uses != want {
			t.Errorf("%s: needs %d, uses %d", kind, needs, uses)
		}
	}
	if _, err := For(order{"new"}, 4); !errors.Is(err, ErrLater) {
		t.Errorf("got %v; want ErrLater", err)
	}
}

func TestOf(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change      func(*message)
		needs, uses uint64 // the lowest revision that understands the request without its hints, and with them
	}{
		"nothing later":         {func(m *message) { m.Name, m.Bytes, m.Time = "n", []byte{1}, time.Unix(1, 0) }, 1, 1},
		"a field":               {func(m *message) { m.Must = []string{"x"} }, 3, 3},
		"an empty list":         {func(m *message) { m.Must = []string{} }, 1, 1},
		"a hint":                {func(m *message) { m.Hint = "x" }, 1, 3},
		"in a struct":           {func(m *message) { m.One.New = 1 }, 3, 3},
		"behind a pointer":      {func(m *message) { m.Two = &leaf{New: 1} }, 3, 3},
		"in a list":             {func(m *message) { m.Many = []leaf{{}, {New: 1}} }, 3, 3},
		"in an array":           {func(m *message) { m.Pairs[1].New = 1 }, 3, 3},
		"in an interface":       {func(m *message) { m.Any = leaf{New: 1} }, 3, 3},
		"a value":               {func(m *message) { m.Many = []leaf{{Word: "newest"}} }, 4, 4},
		"an old value":          {func(m *message) { m.Many = []leaf{{Word: "old"}} }, 1, 1},
		"in a hint":             {func(m *message) { m.Deep = &leaf{New: 1} }, 3, 3},
		"a hint with old parts": {func(m *message) { m.Deep = &leaf{Size: 1} }, 1, 2},
		"not sent":              {func(m *message) { m.hidden.New = 1 }, 1, 1},
		"both":                  {func(m *message) { m.Hint, m.Signed = "x", true }, 4, 4},
	} {
		var m message
		tt.change(&m)
		for _, request := range []any{m, &m} {
			if needs, uses := Of(request); needs != tt.needs || uses != tt.uses {
				t.Errorf("%s: needs %d, uses %d, want %d and %d", name, needs, uses, tt.needs, tt.uses)
			}
		}
	}
	if needs, uses := Of(nil); needs != 1 || uses != 1 {
		t.Errorf("nothing: %d, %d", needs, uses)
	}
}

// For removes the fields that are newer than the reader's revision, at any depth, and leaves the original message unchanged.
func TestFor(t *testing.T) {
	t.Parallel()
	lag := 7
	full := func() message {
		l := leaf{Size: 1, Lag: &lag, Word: "old", New: 2}
		return message{
			Name: "n", Bytes: []byte{1}, Time: time.Unix(1, 0), One: l, Two: &l, Many: []leaf{l, l}, Pairs: [2]leaf{l, l}, Any: l,
			Must: []string{"x"}, Hint: "y", Deep: &leaf{Size: 3, New: 4}, hidden: l,
		}
	}
	before := full()
	for reader, want := range map[uint64]func() message{
		1: func() message {
			l := leaf{Size: 1, Lag: &lag, Word: "old"}
			return message{Name: "n", Bytes: []byte{1}, Time: time.Unix(1, 0), One: l, Two: &l, Many: []leaf{l, l}, Pairs: [2]leaf{l, l}, Any: l, hidden: before.hidden}
		},
		2: func() message {
			l := leaf{Size: 1, Lag: &lag, Word: "old"}
			return message{Name: "n", Bytes: []byte{1}, Time: time.Unix(1, 0), One: l, Two: &l, Many: []leaf{l, l}, Pairs: [2]leaf{l, l}, Any: l, Deep: &leaf{Size: 3}, hidden: before.hidden}
		},
		3: full,
	} {
		got, err := For(before, reader)
		if err != nil || !reflect.DeepEqual(got, want()) {
			t.Errorf("For(revision %d) = %+v, %v; want the message without later fields", reader, got, err)
		}
		pointer, err := For(&before, reader)
		if err != nil || !reflect.DeepEqual(*pointer, want()) {
			t.Errorf("%d, pointer: %+v, %v", reader, pointer, err)
		}
		boxed, err := For[any](before, reader)
		if err != nil || !reflect.DeepEqual(boxed, any(want())) {
			t.Errorf("%d, interface: %+v, %v", reader, boxed, err)
		}
	}
	if !reflect.DeepEqual(before, full()) {
		t.Errorf("the message itself was changed: %+v", before)
	}
}

// A message without later fields is encoded exactly as it would be without this package.
func TestForPreservesNilAndEmptyValues(t *testing.T) {
	t.Parallel()
	for _, m := range []any{message{}, message{Bytes: []byte{}, Many: []leaf{}}, (*message)(nil), nil, []byte(nil), []leaf{}} {
		got, err := For(m, 1)
		if err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("%#v became %#v, %v", m, got, err)
		}
		a, errA := json.Marshal(m)
		b, errB := json.Marshal(got)
		if string(a) != string(b) || errA != nil || errB != nil {
			t.Errorf("%s became %s", a, b)
		}
	}
}

// For fails if the reader's revision cannot express a required value. It does not alter the message's meaning.
func TestForRefuses(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]message{
		"signed":             {Signed: true},
		"a value":            {One: leaf{Word: "newest"}},
		"a value in a list":  {Many: []leaf{{Word: "newest"}}},
		"behind a pointer":   {Two: &leaf{Word: "newest"}},
		"in an array":        {Pairs: [2]leaf{{}, {Word: "newest"}}},
		"in an interface":    {Any: leaf{Word: "newest"}},
		"a value by itself":  {Any: word("newest")},
		"in a known pointer": {Deep: &leaf{Word: "newest"}},
	} {
		if got, err := For(m, 3); !errors.Is(err, ErrLater) || !reflect.DeepEqual(got, message{}) {
			t.Errorf("%s: For = %+v, %v; want only ErrLater", name, got, err)
		}
		if _, err := For(m, 4); err != nil {
			t.Errorf("%s, a reader of today: %v", name, err)
		}
	}
}

func TestTagOf(t *testing.T) {
	t.Parallel()
	fields := reflect.TypeFor[struct {
		Plain    int
		Since    int `since:"5"`
		Hint     int `since:"5,hint"`
		Signed   int `since:"5,signed"`
		Misspelt int `since:"five"`
		Empty    int `since:""`
	}]()
	for i, want := range []Tag{{Since: 1}, {Since: 5}, {Since: 5, Hint: true}, {Since: 5, Signed: true}, {Since: math.MaxUint64}, {Since: math.MaxUint64}} {
		if got := TagOf(fields.Field(i)); got != want {
			t.Errorf("TagOf(%s) = %+v, want %+v", fields.Field(i).Name, got, want)
		}
	}
}

// latestRevision returns the newest revision that a type uses, or MaxUint64 if that depends on the value or a tag is invalid. For makes
// no copy for a reader of that revision.
func TestLatest(t *testing.T) {
	t.Parallel()
	type plain struct {
		Name string `json:"name"`
		Next *plain `json:"next"`
		Many []struct {
			New int `json:"new" since:"3"`
		} `json:"many"`
	}
	for _, tt := range []struct {
		v    any
		want uint64
	}{{plain{}, 3}, {&plain{}, 3}, {[]plain{}, 3}, {[]byte{}, 1}, {time.Time{}, 1}, {leaf{}, math.MaxUint64}, {message{}, math.MaxUint64}, {order{}, math.MaxUint64},
		{struct {
			X int `since:"x"`
		}{}, math.MaxUint64}} {
		if got := latestRevision(reflect.TypeOf(tt.v)); got != tt.want {
			t.Errorf("%T: %d, want %d", tt.v, got, tt.want)
		}
	}
	p := &plain{Name: "n"}
	if got, err := For(p, 3); got != p || err != nil {
		t.Errorf("a copy for a reader that understands all: %v", err)
	}
	if got, err := For(p, 2); got == p || err != nil {
		t.Errorf("no copy for an older reader: %v", err)
	}
}
