package engine

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/claviger/claviger/internal/canonical"
)

// An image is a program's evaluated snapshot as bytes, so that a restart costs no second evaluation:
//
//	magic                   8 bytes, the last is the version
//	length of the header    uint32, big endian
//	header                  deterministic CBOR: imageHeader
//	zeros                   to the next multiple of runSize
//	memory                  the pieces that the header lists, one after the other
//
// It holds no keys, but the code and what the bundle computed: its keeper seals it. What is not in it, such as the addresses
// that Go enters by, is the engine's own, to which the image is bound.

// ErrImage reports bytes that are no image of this bundle for this engine and these limits: evaluate the bundle again.
var ErrImage = errors.New("engine: not an image of this bundle for this engine and its limits")

const (
	imageMagic  = "clvimg\x00\x01"
	imagePrefix = len(imageMagic) + 4
)

type imageHeader struct {
	Binding [32]byte    `cbor:"1,keyasint"`
	Pages   uint32      `cbor:"2,keyasint"` // of linear memory, 64 KiB each
	Exports []string    `cbor:"3,keyasint"`
	Logs    [][2]string `cbor:"4,keyasint"`           // level and text
	Runs    [][2]uint32 `cbor:"5,keyasint"`           // where a piece begins and how long it is, in units of runSize
	Anew    uint64      `cbor:"6,keyasint,omitempty"` // the compiled bundle, if each call evaluates it
}

var imageCodec = canonical.NewWithNull(maxMemory / runSize)

// fingerprint identifies the engine that programs start from: its rewritten module and mode, and the memory and globals
// that its C library and the prelude left behind. The prelude's parts are not in that memory, but an image has those that its bundle uses.
func (s *snapshot) fingerprint(wasm []byte, prelude fs.FS, mode Mode) [32]byte {
	h := sha256.New()
	module := sha256.Sum256(wasm)
	h.Write(module[:])
	for _, name := range slices.Sorted(maps.Keys(partGlobals)) {
		source, _ := fs.ReadFile(prelude, "prelude/parts/"+name+".js") // the files are embedded
		part := sha256.Sum256(source)
		h.Write(part[:])
	}
	e := &s.env
	_ = binary.Write(h, binary.BigEndian, []uint64{uint64(mode), uint64(s.pages), uint64(s.maxPages), uint64(s.sp), uint64(s.stackLow),
		uint64(e.runtime), uint64(e.context), e.dispatch, e.later, e.result, e.hold, e.describe, e.timers, e.collect})
	for _, r := range s.runs {
		_ = binary.Write(h, binary.BigEndian, []uint64{uint64(r.at), uint64(len(r.data))})
		h.Write(r.data)
	}
	return [32]byte(h.Sum(nil))
}

// binding says what an image belongs to: the engine, the bundle, and the limits that an evaluation notices.
func (e *Engine) binding(bundle *Bundle, l *Limits) [32]byte {
	b := append([]byte("claviger/functions/engine/image/v1"), e.identity[:]...)
	hash := sha256.Sum256(bundle.Code)
	b = append(b, hash[:]...)
	for _, v := range []int{l.Memory, l.LogLines, l.LogBytes} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}
	if bundle.Lenient {
		b = append(b, "lenient"...)
	} else if bundle.ByCodePoint {
		b = append(b, "by code point"...)
	}
	if bundle.WithoutEnv {
		b = append(b, "without env"...)
	}
	return sha256.Sum256(b)
}

// ImageID names what the Image of a bundle's program is for: engines that give the same id take each other's images.
func (e *Engine) ImageID(b Bundle) (id [32]byte, err error) {
	limits, err := limitsWithin(b.Limits, e.limits)
	if err != nil {
		return id, err
	}
	return e.binding(&b, &limits), nil
}

// Image returns the program's evaluated snapshot for [Engine.LoadImage].
func (p *Program) Image() ([]byte, error) {
	if _, script := p.code.(javaScript); !script {
		return nil, fmt.Errorf("%w: WebAssembly modules have no images", ErrImage)
	}
	base := p.engine.base
	if p.snap.sp != base.sp || p.snap.stackLow != base.stackLow || p.snap.env != base.env {
		return nil, fmt.Errorf("%w: the program is not idle", ErrImage)
	}
	h := imageHeader{Binding: p.binding, Pages: p.snap.pages, Exports: p.exports, Anew: p.anew}
	for _, l := range p.logs {
		h.Logs = append(h.Logs, [2]string{l.Level, l.Text})
	}
	for _, r := range p.snap.runs {
		h.Runs = append(h.Runs, [2]uint32{r.at / runSize, uint32(len(r.data) / runSize)})
	}
	raw, err := imageCodec.Marshal(h)
	if err != nil {
		return nil, fmt.Errorf("engine: encoding an image: %w", err)
	}
	start := padded(imagePrefix + len(raw))
	out := make([]byte, start, start+p.snap.size())
	copy(out, imageMagic)
	binary.BigEndian.PutUint32(out[len(imageMagic):], uint32(len(raw)))
	copy(out[imagePrefix:], raw)
	for _, r := range p.snap.runs {
		out = append(out, r.data...)
	}
	return out, nil
}

// padded is the next multiple of runSize.
func padded(n int) int { return (n + runSize - 1) / runSize * runSize }

// LoadImage makes a program of an image without running a line of the bundle. The image must be what Image returned for the
// same bundle, limits and build of the engine: ErrImage. The program keeps the bytes, which nobody may change any more.
func (e *Engine) LoadImage(b Bundle, image []byte) (*Program, error) {
	limits, err := limitsWithin(b.Limits, e.limits)
	if err != nil {
		return nil, err
	}
	if len(b.Code) > e.limits.Code {
		return nil, tooLarge("the bundle has", len(b.Code), e.limits.Code, "bundle")
	}
	h, data, err := parseImage(image)
	if err != nil {
		return nil, err
	}
	if h.Binding != e.binding(&b, &limits) {
		return nil, ErrImage
	}
	if h.Pages < e.base.pages || h.Pages > uint32(limits.Memory/pageSize) || len(data) > limits.Snapshot {
		return nil, fmt.Errorf("%w: its memory has %d pages, %d bytes in use", ErrImage, h.Pages, len(data))
	}
	runs, err := h.runs(data)
	if err != nil {
		return nil, err
	}
	snap := *e.base
	snap.runs, snap.pages, snap.maxPages = runs, h.Pages, uint32(limits.Memory/pageSize)
	p := &Program{engine: e, share: &share{}, code: javaScript{}, snap: &snap, limits: limits, binding: h.Binding, exports: h.Exports, anew: h.Anew, past: b.past()}
	for _, l := range h.Logs {
		p.logs = append(p.logs, LogLine{Level: l[0], Text: l[1]})
	}
	return p, nil
}

// parseImage takes an image apart and checks its names. Each image has one encoding.
func parseImage(image []byte) (*imageHeader, []byte, error) {
	if len(image) < imagePrefix || string(image[:len(imageMagic)]) != imageMagic {
		return nil, nil, fmt.Errorf("%w: another format", ErrImage)
	}
	n := int64(binary.BigEndian.Uint32(image[len(imageMagic):]))
	end := int64(imagePrefix) + n
	if end > int64(len(image)) || padded(int(end)) > len(image) {
		return nil, nil, fmt.Errorf("%w: cut short", ErrImage)
	}
	raw, data := image[imagePrefix:end], image[padded(int(end)):]
	h := &imageHeader{}
	if err := imageCodec.Unmarshal(raw, h); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrImage, err)
	}
	if !allZero(image[end:padded(int(end))]) {
		return nil, nil, fmt.Errorf("%w: %w", ErrImage, canonical.ErrEncoding)
	}
	if len(h.Exports) == 0 || len(h.Exports) > maxExports || !slices.IsSorted(h.Exports) ||
		slices.ContainsFunc(h.Exports, func(n string) bool { return !exportName.MatchString(n) }) {
		return nil, nil, fmt.Errorf("%w: its exports", ErrImage)
	}
	for _, l := range h.Logs {
		if len(l[1]) > maxLogLine || !utf8.ValidString(l[1]) {
			return nil, nil, fmt.Errorf("%w: its log", ErrImage)
		}
	}
	return h, data, nil
}

// runs checks that the pieces are those that a snapshot of this memory has, and that data is exactly them.
func (h *imageHeader) runs(data []byte) ([]run, error) {
	runs := make([]run, 0, len(h.Runs))
	next, end := uint64(0), uint64(h.Pages)*pageSize/runSize
	for _, r := range h.Runs {
		at, n := uint64(r[0]), uint64(r[1])
		if at < next || n == 0 || at+n > end || n*runSize > uint64(len(data)) {
			return nil, fmt.Errorf("%w: its memory is out of order", ErrImage)
		}
		piece := data[: n*runSize : n*runSize]
		for i := 0; i < len(piece); i += runSize {
			if allZero(piece[i : i+runSize]) {
				return nil, fmt.Errorf("%w: it holds empty memory", ErrImage)
			}
		}
		runs = append(runs, run{at: uint32(at * runSize), data: piece})
		data, next = data[n*runSize:], at+n+1 // pieces that touch are one
	}
	if len(data) != 0 {
		return nil, fmt.Errorf("%w: trailing bytes", ErrImage)
	}
	return runs, nil
}

var zeros [runSize]byte

// allZero reports whether at most runSize bytes are all zero.
func allZero(b []byte) bool { return bytes.Equal(b, zeros[:len(b)]) }
