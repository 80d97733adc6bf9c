package v1

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/enclave/persist/internal/v1/v1test"
	"github.com/claviger/claviger/enclave/secret"
)

// Of two whole files of one store the higher sequence wins, then the higher generation.
func TestNewerFile(t *testing.T) {
	t.Parallel()
	one, other := &sealer{storeID: [32]byte{1}}, &sealer{storeID: [32]byte{2}}
	file := func(seq, generation uint64) *fileState {
		return &fileState{seal: one, seq: seq, generation: generation}
	}
	foreign := file(4, 1)
	foreign.seal = other
	fork := file(5, 1)
	fork.hash[0] = 1
	incomplete, damaged, wrongKey := fmt.Errorf("%w (cut)", errIncomplete), ErrCorrupt, ErrWrongKey
	for name, c := range map[string]struct {
		a, b       *fileState
		aErr, bErr error
		active     int // the file that is chosen: 0 for a, 1 for b
		err        error
	}{
		"a has more commits":                 {a: file(6, 1), b: file(5, 1), active: 0},
		"b has more commits":                 {a: file(5, 1), b: file(6, 1), active: 1},
		"more commits in an old generation":  {a: file(6, 1), b: file(5, 2), active: 0},
		"b was compacted later":              {a: file(5, 1), b: file(5, 2), active: 1},
		"a was compacted later":              {a: file(5, 3), b: file(5, 2), active: 0},
		"the same twice":                     {a: file(5, 2), b: file(5, 2), active: 0},
		"another store":                      {a: file(5, 1), b: foreign, err: ErrCorrupt},
		"a fork":                             {a: file(5, 2), b: fork, err: ErrCorrupt},
		"b was interrupted":                  {a: file(5, 1), bErr: incomplete, active: 0},
		"a was interrupted":                  {b: file(5, 1), aErr: incomplete, active: 1},
		"b is damaged":                       {a: file(5, 1), bErr: damaged, err: ErrCorrupt},
		"a is damaged":                       {b: file(5, 1), aErr: damaged, err: ErrCorrupt},
		"b has another key":                  {a: file(5, 1), bErr: wrongKey, err: ErrCorrupt},
		"a has another key":                  {b: file(5, 1), aErr: wrongKey, err: ErrCorrupt},
		"both have another key":              {aErr: wrongKey, bErr: wrongKey, err: ErrWrongKey},
		"another key, and interrupted":       {aErr: wrongKey, bErr: incomplete, err: ErrWrongKey},
		"interrupted, and another key":       {aErr: incomplete, bErr: wrongKey, err: ErrWrongKey},
		"both were interrupted: no such way": {aErr: incomplete, bErr: incomplete, err: ErrCorrupt},
	} {
		s, active, err := chooseOf([2]*fileState{c.a, c.b}, [2]error{c.aErr, c.bErr})
		switch {
		case !errors.Is(err, c.err):
			t.Errorf("%s: error = %v, want %v", name, err, c.err)
		case active != c.active:
			t.Errorf("%s: active file = %d, want %d", name, active, c.active)
		case (s == nil) != (c.err != nil):
			t.Errorf("%s: state %v with error %v, want exactly one of them", name, s, err)
		case s != nil && s != [2]*fileState{c.a, c.b}[active]:
			t.Errorf("%s: the returned state is not that of the active file %d", name, active)
		}
		if c.err == ErrWrongKey && err != ErrWrongKey {
			t.Errorf("%s: %v, want a wrong key and nothing else", name, err)
		}
	}
}

// TestExactSizes puts records at their limits and one beyond.
func TestExactSizes(t *testing.T) {
	t.Parallel()
	long := func(n int) []byte { return bytes.Repeat([]byte{'x'}, n) }
	one := func(key, value []byte) []byte { return encodeBody([]change{{key: string(key), value: value}}) }
	for name, c := range map[string]struct {
		raw []byte
		ok  bool
	}{
		"no entries, no padding":      {make([]byte, bodyHead), true},
		"the longest padding":         {make([]byte, bodyHead+sector-1), true},
		"a padding of a whole sector": {make([]byte, bodyHead+sector), false},
		"the longest key":             {one(long(maxKey), []byte{}), true},
		"a key too long":              {one(long(maxKey+1), []byte{}), false},
		"no key":                      {one(nil, []byte("v")), false},
		"the longest value":           {one([]byte("k"), long(maxValue)), true},
		"a value too long":            {one([]byte("k"), long(maxValue+1)), false},
		"the shortest change":         {append([]byte{0, 0, 0, 1, 0, 0, 0, 8}, opDelete, 0, 1, 0, 0, 0, 0, 'k'), true},
		"one byte less":               {append([]byte{0, 0, 0, 1, 0, 0, 0, 7}, opDelete, 0, 1, 0, 0, 0, 0), false},
	} {
		if _, err := parseBody(c.raw); (err == nil) != c.ok {
			t.Errorf("%s: parseBody = %v, want success: %t", name, err, c.ok)
		}
	}
	good := checkpointEnd{seq: 1}.asChanges()[0]
	for name, changes := range map[string][]change{
		"nothing": nil, "two entries": {good, good}, "another key": {{key: "x", value: good.value}},
		"a short value": {{key: endKey, value: good.value[:47]}}, "a long value": {{key: endKey, value: append(bytes.Clone(good.value), 0)}},
		"sequence zero": {{key: endKey, value: make([]byte, 48)}},
	} {
		if e, err := parseCheckpointEnd(changes); err == nil {
			t.Errorf("the end of a checkpoint with %s: accepted as %+v", name, e)
		}
	}
}

// A frame with a valid tag is still rejected if no record can have its length.
func TestFrameSizes(t *testing.T) {
	t.Parallel()
	seal, err := newSealer(newKey(t), "s", [32]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	p := place{generation: 1, kind: kindCommit, seq: 2}
	for n, ok := range map[uint32]bool{nonceSize + tagSize - 1: false, nonceSize + tagSize: true, maxSealed: true, maxSealed + 1: false} {
		frame := append(binary.BigEndian.AppendUint32(nil, n), byte(p.kind))
		if got, err := seal.parseFrame(p, append(frame, seal.frameTag(p, n)...)); (err == nil) != ok || (ok && got != int(n)) {
			t.Errorf("%d bytes: %d, %v", n, got, err)
		}
	}
}

// A checkpoint's keys must ascend across its records, and match its entry count.
func TestRepeatedKeysInACheckpoint(t *testing.T) {
	t.Parallel()
	key := newKey(t)
	seal, err := newSealer(key, "s", [32]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	file := func(count uint64, chunks ...change) []byte {
		h := seal.makeHeader(1)
		raw, chain := h.append(nil), checkpointHash(&h)
		add := func(k kind, seq int, list []change) {
			record, err := seal.sealRecord(place{1, k, uint64(seq), chain}, encodeBody(list))
			if err != nil {
				t.Fatal(err)
			}
			raw, chain = append(raw, record...), nextHash(chain, record)
		}
		for i, c := range chunks {
			add(kindChunk, i, []change{c})
		}
		add(kindEnd, len(chunks), checkpointEnd{seq: 2, hash: [32]byte{9}, count: count}.asChanges())
		return raw
	}
	a, b := change{key: "a", value: []byte("1")}, change{key: "b", value: []byte("2")}
	for name, c := range map[string]struct {
		raw []byte
		ok  bool
	}{
		"in order":           {file(2, a, b), true},
		"the same key twice": {file(1, a, change{key: "a", value: []byte("other")}), false},
		"descending":         {file(2, b, a), false},
		"a deletion":         {file(1, a, change{key: "b"}), false},
		"one entry missing":  {file(3, a, b), false},
		"one entry more":     {file(1, a, b), false},
	} {
		s, err := readFile(memory{bytes.NewReader(c.raw)}, key, "s")
		switch {
		case (err == nil) != c.ok:
			t.Errorf("%s: readFile = %v, want success: %t", name, err, c.ok)
		case !c.ok && !errors.Is(err, ErrCorrupt):
			t.Errorf("%s: readFile = %v, want ErrCorrupt", name, err)
		case c.ok && s.prev != s.hash:
			t.Errorf("%s: previous hash = %x, want the checkpoint's hash %x", name, s.prev, s.hash)
		}
	}
}

func newKey(t *testing.T) secret.Key {
	t.Helper()
	key, err := secret.New(bytes.Repeat([]byte{7}, 32))
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// disk is a file in memory, unreadable from some point on.
type disk struct {
	raw    []byte
	broken int64 // the first unreadable offset, or 0 for none
}

var errRead = errors.New("the disk does not answer")

func (d *disk) Size() (int64, error) { return int64(len(d.raw)), nil }

func (d *disk) ReadAt(p []byte, at int64) (int, error) {
	if d.broken > 0 && at >= d.broken {
		return 0, errRead
	}
	return bytes.NewReader(d.raw).ReadAt(p, at)
}

func (d *disk) WriteAt(p []byte, at int64) (int, error) {
	d.raw = append(d.raw[:at], p...)
	return len(p), nil
}

// A record that cannot be read may be intact, so it must not be dropped as torn.
func TestUnreadableIsNotTorn(t *testing.T) {
	t.Parallel()
	d := new(disk)
	_, err := v1test.Create(d, newKey(t), "s")
	if err != nil {
		t.Fatal(err)
	}
	state, err := readFile(d, newKey(t), "s")
	if err != nil {
		t.Fatal(err)
	}
	end := int64(len(d.raw))
	d.raw = append(d.raw, make([]byte, sector)...) // a first sector that never reached the disk
	s := &scanner{fileState: fileState{seal: state.seal, end: end}, file: d, size: int64(len(d.raw))}
	if err := s.badFrame(place{generation: 1, kind: kindCommit, seq: 2}, sector); err != errTorn {
		t.Errorf("a hole at the end: %v, want a torn record", err)
	}
	d.broken = end
	if err := s.badFrame(place{generation: 1, kind: kindCommit, seq: 2}, sector); !errors.Is(err, errRead) || errors.Is(err, ErrCorrupt) {
		t.Errorf("an unreadable end: %v, want the disk's error", err)
	}
}

// Read returns what v1test has written, from either file, and drops a truncated last record.
func TestWriteAndRead(t *testing.T) {
	t.Parallel()
	a, b := new(disk), new(disk)
	w, err := v1test.Create(a, newKey(t), "s")
	if err != nil {
		t.Fatal(err)
	}
	want := func(what string, seq uint64, list string) {
		t.Helper()
		s, err := Read([2]File{a, b}, newKey(t), "s")
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		got := ""
		s.Ascend(func(key string, value []byte) bool { got += fmt.Sprintf("%s=%s ", key, value); return true })
		if n, _, _ := s.Head(); n != seq || got != list {
			t.Errorf("%s: %q at %d, want %q at %d", what, got, n, list, seq)
		}
	}
	want("empty", 1, "")
	for _, c := range []map[string][]byte{{"a": []byte("1"), "b": []byte("2")}, {"a": nil, "c": []byte("3")}} {
		if err := w.Commit(c); err != nil {
			t.Fatal(err)
		}
	}
	want("two commits", 3, "b=2 c=3 ")
	whole := a.raw
	a.raw = whole[:len(whole)-1]
	want("the last cut", 2, "a=1 b=2 ")
	a.raw = whole
	if err := w.Compact(b); err != nil {
		t.Fatal(err)
	}
	want("both files", 3, "b=2 c=3 ")
	if err := w.Commit(map[string][]byte{"d": {}}); err != nil {
		t.Fatal(err)
	}
	want("after a compaction", 4, "b=2 c=3 d= ")
	seq, hash := w.Head()
	s, err := Read([2]File{nil, b}, newKey(t), "s")
	if n, h, _ := s.Head(); err != nil || n != seq || h != hash {
		t.Errorf("head %d %x, want %d %x (%v)", n, h, seq, hash, err)
	}
}
