package engine

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"testing"
	"testing/fstest"

	"github.com/claviger/claviger/internal/testing/testtier"
)

const imageSource = `const table = Array.from({ length: 5000 }, (_, i) => "entry " + i); let calls = 0; console.log("evaluated");
	export function look(i) { return [table[i], ++calls] }
	export async function store() { await kv.put("k", "v"); return kv.get("k") }`

func encodeImage(t testing.TB, p *Program) []byte {
	t.Helper()
	raw, err := p.Image()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// An image can be loaded in another engine, as after a restart. It behaves like the original program, and encodes to the same bytes.
func TestImageOutlivesTheEngine(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadProgram(t, imageSource)
	raw := encodeImage(t, p)
	e, err := New(t.Context(), Config{Mode: Compiler, Limits: p.engine.limits})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.Close(context.Background()) })
	again, err := e.LoadImage(Bundle{Code: []byte(imageSource)}, slices.Clone(raw))
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if got := mustCall(t, again, "look", "[4999]", newHost()); got != `["entry 4999",1]` {
			t.Errorf("look(4999) = %s, want entry 4999 and a call count of 1", got)
		}
	}
	if got := mustCall(t, again, "store", "[]", newHost()); got != `"v"` {
		t.Errorf("store() = %s, want v", got)
	}
	if !slices.Equal(again.Exports(), p.Exports()) {
		t.Errorf("exports of the image = %q, want %q", again.Exports(), p.Exports())
	}
	if !slices.Equal(again.Logs(), p.Logs()) {
		t.Errorf("logs of the image = %v, want %v", again.Logs(), p.Logs())
	}
	if len(again.Logs()) != 1 {
		t.Errorf("the image has %d log lines, want 1", len(again.Logs()))
	}
	if again.Size() != p.Size() {
		t.Errorf("size of the image = %d, want %d", again.Size(), p.Size())
	}
	if again.Limits() != p.Limits() {
		t.Errorf("limits of the image = %+v, want %+v", again.Limits(), p.Limits())
	}
	if !bytes.Equal(encodeImage(t, again), raw) {
		t.Error("the loaded program encodes to a different image")
	}
}

// LoadImage refuses an image for another bundle, engine or limits, and a damaged image.
func TestImageIsBound(t *testing.T) {
	t.Parallel()
	e, raw := engineFor(t), encodeImage(t, loadProgram(t, imageSource))
	good := Bundle{Code: []byte(imageSource)}
	other := &Engine{limits: e.limits, base: e.base, identity: e.identity} // as if a later build had another prelude
	other.identity[0] ^= 1
	for name, f := range map[string]func() (*Program, error){
		"another bundle": func() (*Program, error) { return e.LoadImage(Bundle{Code: []byte(imageSource + " ")}, raw) },
		"another engine": func() (*Program, error) { return other.LoadImage(good, raw) },
		"another memory": func() (*Program, error) {
			return e.LoadImage(Bundle{Code: good.Code, Limits: Limits{Memory: 8 << 20}}, raw)
		},
		"a smaller snapshot": func() (*Program, error) {
			return e.LoadImage(Bundle{Code: good.Code, Limits: Limits{Snapshot: 1 << 20}}, bytes.Repeat(raw, 3))
		},
	} {
		if p, err := f(); !errors.Is(err, ErrImage) || p != nil {
			t.Errorf("load the image with %s: %v, want ErrImage", name, err)
		}
	}
	header := roundUpToRun(imagePrefix + int(binary.BigEndian.Uint32(raw[len(imageMagic):])))
	empty := slices.Clone(raw)
	clear(empty[header : header+runSize])
	for name, bad := range map[string][]byte{
		"nil": nil, "magic only": raw[:len(imageMagic)], "cut header": raw[:header-1], "cut memory": raw[:len(raw)-1], "half a page less": raw[:len(raw)-runSize/2],
		"a page less": raw[:len(raw)-runSize], "a page more": append(slices.Clone(raw), raw[:runSize]...), "an empty page": empty,
		"no header": slices.Concat(raw[:len(imageMagic)], make([]byte, 4), raw[header:]), "huge header": slices.Concat(raw[:len(imageMagic)], []byte{255, 255, 255, 255}, raw[imagePrefix:]),
	} {
		if p, err := e.LoadImage(good, bad); !errors.Is(err, ErrImage) || p != nil {
			t.Errorf("load a damaged image (%s): %v, want ErrImage", name, err)
		}
	}
	for i := range header { // no byte of the header may be ignored
		raw[i] ^= 0x11
		if p, err := e.LoadImage(good, raw); !errors.Is(err, ErrImage) {
			if err != nil || !bytes.Equal(encodeImage(t, p), raw) { // a changed export name or log line is still a valid image
				t.Fatalf("byte %d changed: %v; want ErrImage, or an image that round-trips", i, err)
			}
		}
		raw[i] ^= 0x11
	}
}

// FuzzImage checks that every accepted image encodes back to the same bytes.
func FuzzImage(f *testing.F) {
	e, code := engineFor(f), []byte(echo)
	raw := encodeImage(f, loadProgram(f, echo))
	header := roundUpToRun(imagePrefix + int(binary.BigEndian.Uint32(raw[len(imageMagic):])))
	f.Add(raw[:header], 97)
	f.Add(raw[:header], 0)
	f.Add([]byte(imageMagic), 0)
	f.Fuzz(func(t *testing.T, head []byte, pages int) {
		data := raw[header:]
		b := append(slices.Clone(head), data[:min(max(0, pages)*runSize, len(data))]...)
		p, err := e.LoadImage(Bundle{Code: code}, b)
		if err != nil {
			if !errors.Is(err, ErrImage) || p != nil {
				t.Fatalf("LoadImage: %v, want ErrImage and no program", err)
			}
			return
		}
		if !bytes.Equal(encodeImage(t, p), b) {
			t.Error("the accepted image encodes to different bytes")
		}
	})
}

// The engine's identity covers the parts of the prelude. Otherwise cached images would keep running a part that a software release
// has fixed.
func TestImagesAreBoundToTheParts(t *testing.T) {
	t.Parallel()
	with := func(source string) [32]byte {
		return new(snapshot).fingerprint(nil, fstest.MapFS{"prelude/parts/worker.js": {Data: []byte(source)}}, Compiler)
	}
	if with("faulty") == with("mended") {
		t.Error("a changed part leaves the identity as it is")
	}
}
