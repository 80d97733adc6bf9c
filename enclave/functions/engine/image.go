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

// An image is the serialised snapshot of a program. It saves evaluating the bundle again after a restart. A snapshot holds
// only the non-zero ranges of memory, called runs, whose starts and lengths are multiples of runSize. The format is:
//
//	magic                   8 bytes, of which the last is the version
//	length of the header    uint32, big endian
//	header                  imageHeader in deterministic CBOR
//	zeros                   padding to the next multiple of runSize
//	memory                  the runs that the header lists, concatenated
//
// An image contains no keys, but it contains the code and whatever the bundle computed, so it must be encrypted and
// authenticated when it is stored. Everything else, such as the addresses of the entry points of the prelude (the engine's
// own JavaScript code), comes from the engine, and the image is bound to that engine.

// ErrImage reports data that is not an image of this bundle for this engine and these limits. The caller should evaluate
// the bundle again.
var ErrImage = errors.New("engine: not an image of this bundle for this engine and its limits")

const (
	imageMagic  = "clvimg\x00\x01"
	imagePrefix = len(imageMagic) + 4 // bytes of the magic and of the header's length
)

type imageHeader struct {
	Binding [32]byte    `cbor:"1,keyasint"` // the result of Engine.imageBinding
	Pages   uint32      `cbor:"2,keyasint"` // size of linear memory, in pages of 64 KiB
	Exports []string    `cbor:"3,keyasint"`
	Logs    [][2]string `cbor:"4,keyasint"`           // level and text
	Runs    [][2]uint32 `cbor:"5,keyasint"`           // start and length of each run, in units of runSize
	Anew    uint64      `cbor:"6,keyasint,omitempty"` // the compiled bundle, if each call must evaluate it anew
}

var imageCodec = canonical.NewWithNull(maxMemory / runSize)

// fingerprint identifies the engine from which programs start. It hashes the rewritten module, the mode, and the memory
// and globals of the base snapshot s. It also hashes the source of the prelude's lazily built parts, because the base
// snapshot does not contain them, while an image contains the parts that its bundle uses.
func (s *snapshot) fingerprint(wasm []byte, prelude fs.FS, mode Mode) [32]byte {
	h := sha256.New()
	module := sha256.Sum256(wasm)
	h.Write(module[:])
	for _, name := range slices.Sorted(maps.Keys(partGlobals)) {
		source, _ := fs.ReadFile(prelude, "prelude/parts/"+name+".js") // the files are embedded
		part := sha256.Sum256(source)
		h.Write(part[:])
	}
	env := &s.env
	_ = binary.Write(h, binary.BigEndian, []uint64{
		uint64(mode), uint64(s.pages), uint64(s.maxPages), uint64(s.sp), uint64(s.stackLow),
		uint64(env.runtime), uint64(env.context), env.dispatch, env.later, env.result, env.hold, env.describe, env.timers, env.collect,
	})
	for _, r := range s.runs {
		_ = binary.Write(h, binary.BigEndian, []uint64{uint64(r.at), uint64(len(r.data))})
		h.Write(r.data)
	}
	return [32]byte(h.Sum(nil))
}

// imageBinding returns the hash of everything that an image depends on: the engine, the bundle, and the limits that can
// affect an evaluation.
func (e *Engine) imageBinding(bundle *Bundle, l *Limits) [32]byte {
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

// ImageID returns the identifier of the image of a bundle. Engines that return the same ID accept each other's images.
func (e *Engine) ImageID(b Bundle) (id [32]byte, err error) {
	limits, err := limitsWithin(b.Limits, e.limits)
	if err != nil {
		return id, err
	}
	return e.imageBinding(&b, &limits), nil
}

// Image returns the program's evaluated snapshot for [Engine.LoadImage].
func (p *Program) Image() ([]byte, error) {
	if _, isScript := p.code.(javaScript); !isScript {
		return nil, fmt.Errorf("%w: WebAssembly modules have no images", ErrImage)
	}
	base := p.engine.base
	if p.snap.sp != base.sp || p.snap.stackLow != base.stackLow || p.snap.env != base.env {
		return nil, fmt.Errorf("%w: the program is not idle", ErrImage)
	}
	h := imageHeader{Binding: p.binding, Pages: p.snap.pages, Exports: p.exports, Anew: p.compiledBundle}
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
	start := roundUpToRun(imagePrefix + len(raw)) // the offset of the memory in the image
	out := make([]byte, start, start+p.snap.size())
	copy(out, imageMagic)
	binary.BigEndian.PutUint32(out[len(imageMagic):], uint32(len(raw)))
	copy(out[imagePrefix:], raw)
	for _, r := range p.snap.runs {
		out = append(out, r.data...)
	}
	return out, nil
}

// roundUpToRun rounds n up to a multiple of runSize.
func roundUpToRun(n int) int { return (n + runSize - 1) / runSize * runSize }

// LoadImage creates a program from an image, without running any of the bundle's code. It returns ErrImage unless the
// image came from Program.Image for the same bundle, limits and build of the engine. The program retains image, so the
// caller must not modify it afterwards.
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
	if h.Binding != e.imageBinding(&b, &limits) {
		return nil, ErrImage
	}
	if h.Pages < e.base.pages || h.Pages > uint32(limits.Memory/pageSize) || len(data) > limits.Snapshot {
		return nil, fmt.Errorf("%w: its memory has %d pages, %d bytes in use", ErrImage, h.Pages, len(data))
	}
	runs, err := h.parseRuns(data)
	if err != nil {
		return nil, err
	}

	snap := *e.base
	snap.runs = runs
	snap.pages = h.Pages
	snap.maxPages = uint32(limits.Memory / pageSize)
	p := &Program{
		engine:         e,
		demand:         &cpuDemand{},
		code:           javaScript{},
		snap:           &snap,
		limits:         limits,
		binding:        h.Binding,
		exports:        h.Exports,
		compiledBundle: h.Anew,
		legacy:         b.legacyFlags(),
	}
	for _, l := range h.Logs {
		p.logs = append(p.logs, LogLine{Level: l[0], Text: l[1]})
	}
	return p, nil
}

// parseImage splits an image into its header and its memory, and validates the export names and the log. It accepts only
// the canonical encoding.
func parseImage(image []byte) (*imageHeader, []byte, error) {
	if len(image) < imagePrefix || string(image[:len(imageMagic)]) != imageMagic {
		return nil, nil, fmt.Errorf("%w: another format", ErrImage)
	}
	headerLength := int64(binary.BigEndian.Uint32(image[len(imageMagic):]))
	headerEnd := int64(imagePrefix) + headerLength
	if headerEnd > int64(len(image)) || roundUpToRun(int(headerEnd)) > len(image) {
		return nil, nil, fmt.Errorf("%w: cut short", ErrImage)
	}
	raw := image[imagePrefix:headerEnd]
	data := image[roundUpToRun(int(headerEnd)):]
	h := &imageHeader{}
	if err := imageCodec.Unmarshal(raw, h); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrImage, err)
	}
	if !allZero(image[headerEnd:roundUpToRun(int(headerEnd))]) { // the padding
		return nil, nil, fmt.Errorf("%w: %w", ErrImage, canonical.ErrEncoding)
	}

	validCount := len(h.Exports) > 0 && len(h.Exports) <= maxExports
	isInvalidName := func(name string) bool { return !exportName.MatchString(name) }
	if !validCount || !slices.IsSorted(h.Exports) || slices.ContainsFunc(h.Exports, isInvalidName) {
		return nil, nil, fmt.Errorf("%w: its exports", ErrImage)
	}
	for _, l := range h.Logs {
		if len(l[1]) > maxLogLine || !utf8.ValidString(l[1]) { // l[1] is the text of the line
			return nil, nil, fmt.Errorf("%w: its log", ErrImage)
		}
	}
	return h, data, nil
}

// parseRuns splits data into the runs that the header lists. It accepts only what takeSnapshot could have produced. The
// runs must be ascending, separate, inside the memory and free of all-zero units, and together be exactly as long as data.
func (h *imageHeader) parseRuns(data []byte) ([]memoryRun, error) {
	runs := make([]memoryRun, 0, len(h.Runs))
	next := uint64(0)                           // the earliest start of the next run
	end := uint64(h.Pages) * pageSize / runSize // the end of the memory; like next, in units of runSize
	for _, r := range h.Runs {
		at, n := uint64(r[0]), uint64(r[1]) // the start and the length of the run
		if at < next || n == 0 || at+n > end || n*runSize > uint64(len(data)) {
			return nil, fmt.Errorf("%w: its memory is out of order", ErrImage)
		}
		piece := data[: n*runSize : n*runSize]
		for i := 0; i < len(piece); i += runSize {
			if allZero(piece[i : i+runSize]) {
				return nil, fmt.Errorf("%w: it holds empty memory", ErrImage)
			}
		}
		runs = append(runs, memoryRun{at: uint32(at * runSize), data: piece})
		data = data[n*runSize:]
		next = at + n + 1 // adjacent runs would have been merged
	}
	if len(data) != 0 {
		return nil, fmt.Errorf("%w: trailing bytes", ErrImage)
	}
	return runs, nil
}

var zeros [runSize]byte

// allZero reports whether b contains only zeros. The length of b must not exceed runSize.
func allZero(b []byte) bool { return bytes.Equal(b, zeros[:len(b)]) }
