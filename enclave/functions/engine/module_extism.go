package engine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strings"
)

// blocks is Extism's memory, which lies outside the module's own. An address has the number of its block, from 1, in the upper half,
// and an offset in the lower. A number is used once, so a second free never hits another block. The kit for Go frees some blocks twice.
type blocks struct {
	all  map[uint32][]byte
	last uint32
	size int
	most int // blocks at one time; a map keeps its room for them
}

const (
	blockCost = 64      // bytes that a block counts beside its contents
	mapSlack  = 16      // bytes that an entry takes beyond that when the map has just doubled
	maxVars   = 1 << 20 // bytes of all variables, as in Extism
	maxNames  = 1 << 20 // bytes of output while a module starts
)

// add takes over data, and returns its address.
func (b *blocks) add(data []byte) uint64 {
	if data == nil {
		data = []byte{}
	}
	if b.all == nil {
		b.all = map[uint32][]byte{}
	}
	b.last = b.last%math.MaxInt32 + 1 // an address is never negative, as a refusal is
	b.all[b.last], b.size = data, b.size+len(data)+blockCost
	b.most = max(b.most, len(b.all))
	return uint64(b.last) << 32
}

// at returns the bytes from an address to the end of its block, or nil.
func (b *blocks) at(address uint64) []byte {
	if data, offset := b.all[uint32(address>>32)], uint64(uint32(address)); offset <= uint64(len(data)) {
		return data[offset:]
	}
	return nil
}

func (b *blocks) free(address uint64) {
	if data := b.at(address); data != nil && uint32(address) == 0 {
		clear(data)
		delete(b.all, uint32(address>>32))
		b.size -= len(data) + blockCost
	}
}

// freeAll wipes the blocks, which may hold keys.
func (b *blocks) freeAll() {
	for _, data := range b.all {
		clear(data)
	}
	b.all, b.size, b.most = nil, 0, 0
}

// heldBytes also counts what the map keeps of freed blocks.
func (b *blocks) heldBytes() int { return b.size + (b.most-len(b.all))*blockCost + b.most*mapSlack }

// alloc makes a block. All blocks together may have half of the limit of memory.
func (g *guest) alloc(n uint64) (address uint64, data []byte) {
	if room := g.st.limits.Memory/2 - g.blocks.size - blockCost; room < 0 || n > uint64(room) {
		g.st.halt(ErrMemory)
	}
	if g.blocks.size+int(n) > small {
		g.st.enlarge()
	}
	g.st.pause()
	data = make([]byte, n)
	return g.blocks.add(data), data
}

func (g *guest) free(addresses ...uint64) {
	for _, address := range addresses {
		if address>>32 == g.outputAt>>32 {
			g.copyOutput()
		}
		if address == g.inputBlock>>32<<32 { // input_set can name a part of the block
			g.input = nil
		}
		g.blocks.free(address)
	}
}

// copyOutput takes the output out of its block. As in Extism, a module may fill the block after output_set, or free it.
func (g *guest) copyOutput() {
	if g.outputAt != 0 {
		g.output, g.outputAt = bytes.Clone(g.output), 0
	}
}

func (g *guest) give(data []byte) uint64 {
	address, to := g.alloc(uint64(len(data)))
	copy(to, data)
	return address
}

// block returns the bytes at an address. Address 0 has none.
func (g *guest) block(address uint64) []byte {
	data := g.blocks.at(address)
	if data == nil && address != 0 {
		g.fault("the module passed %#x, which is not an allocated block", address)
	}
	return data
}

// part returns n bytes of data.
func (g *guest) part(data []byte, offset, n uint64) []byte {
	if offset > uint64(len(data)) || n > uint64(len(data))-offset {
		g.fault("the module passed an address that is out of bounds")
	}
	return data[offset:][:n]
}

// text returns the beginning of a block as valid UTF-8.
func (g *guest) text(address uint64, limit int) string {
	g.st.pause()
	data := g.block(address)
	return clip(string(data[:min(len(data), limit+1)]), limit)
}

// freeing makes an import that frees the blocks of its parameters, as Extism's hosts do. The kits rely on that.
func freeing(f hostFunction) hostFunction {
	return hostFunction{f.params, f.results, func(g *guest, s []uint64) {
		var addresses [2]uint64
		copy(addresses[:], s[:len(f.params)])
		f.run(g, s)
		g.free(addresses[:len(f.params)]...)
	}}
}

func logImport(level string) hostFunction {
	return freeing(hostFunction{"I", "", func(g *guest, s []uint64) {
		g.st.pause()
		data := g.block(s[0])
		g.st.logs.add(level, data[:min(len(data), maxLogLine+1)])
	}})
}

func blockLength(g *guest, s []uint64) { s[0] = uint64(len(g.blocks.at(s[0]))) }

// extismImports are the functions of extism:host/env. Moving data is paid by fuel, and is no host call.
var extismImports = map[string]hostFunction{
	"alloc": {"I", "I", func(g *guest, s []uint64) {
		if s[0] != 0 {
			s[0], _ = g.alloc(s[0])
		}
	}},
	"free":          {"I", "", func(g *guest, s []uint64) { g.free(s[0]) }},
	"length":        {"I", "I", blockLength},
	"length_unsafe": {"I", "I", blockLength},
	"load_u8":       {"I", "i", func(g *guest, s []uint64) { s[0] = uint64(g.part(g.blocks.at(s[0]), 0, 1)[0]) }},
	"load_u64":      {"I", "I", func(g *guest, s []uint64) { s[0] = binary.LittleEndian.Uint64(g.part(g.blocks.at(s[0]), 0, 8)) }},
	"store_u8":      {"Ii", "", func(g *guest, s []uint64) { g.part(g.blocks.at(s[0]), 0, 1)[0] = byte(s[1]) }},
	"store_u64":     {"II", "", func(g *guest, s []uint64) { binary.LittleEndian.PutUint64(g.part(g.blocks.at(s[0]), 0, 8), s[1]) }},

	"input_length":   {"", "I", func(g *guest, s []uint64) { s[0] = uint64(len(g.input)) }},
	"input_offset":   {"", "I", func(g *guest, s []uint64) { s[0] = g.inputBlock }},
	"input_load_u8":  {"I", "i", func(g *guest, s []uint64) { s[0] = uint64(g.part(g.input, s[0], 1)[0]) }},
	"input_load_u64": {"I", "I", func(g *guest, s []uint64) { s[0] = binary.LittleEndian.Uint64(g.part(g.input, s[0], 8)) }},
	"output_set": {"II", "", func(g *guest, s []uint64) {
		output := g.part(g.block(s[0]), 0, s[1])
		if g.st.pause(); len(output) > g.st.limits.Response && g.st.host != nil {
			g.st.halt(tooLarge("the result has", len(output), g.st.limits.Response, "result"))
		} else if len(output) > maxNames && g.st.host == nil {
			g.st.halt(overLimit(ErrTooLarge, ": the list of names has %d bytes, and the limit is %s", len(output), amount(maxNames)))
		}
		g.output, g.outputAt = output, s[0]
	}},
	"error_set": {"I", "", func(g *guest, s []uint64) {
		if g.thrown = nil; s[0] != 0 {
			g.thrown = &ScriptError{Name: "Error", Message: g.text(s[0], maxErrorMessage)}
		}
	}},

	// No kit uses these six.
	"input_set":     {"II", "", func(g *guest, s []uint64) { g.input, g.inputBlock = g.part(g.block(s[0]), 0, s[1]), s[0] }},
	"output_offset": {"", "I", func(g *guest, s []uint64) { s[0] = g.outputAt }},
	"output_length": {"", "I", func(g *guest, s []uint64) { s[0] = uint64(len(g.output)) }},
	"memory_bytes":  {"", "I", func(g *guest, s []uint64) { s[0] = uint64(g.blocks.size) }},
	"error_get": {"", "I", func(g *guest, s []uint64) {
		if s[0] = 0; g.thrown != nil {
			s[0] = g.give([]byte(g.thrown.Message))
		}
	}},
	"reset": {"", "", func(g *guest, _ []uint64) {
		g.st.pause()
		g.blocks.freeAll()
		g.input, g.inputBlock, g.output, g.outputAt, g.thrown = nil, 0, nil, 0, nil
	}},

	"config_get": freeing(operation(opSecret, "b")),
	"var_get":    freeing(hostFunction{"I", "I", (*guest).varGet}),
	"var_set":    freeing(hostFunction{"II", "", (*guest).varSet}),

	"http_request":     freeing(hostFunction{"II", "I", (*guest).httpRequest}),
	"http_status_code": {"", "i", func(g *guest, s []uint64) { s[0] = uint64(g.response.Status) }},
	"http_headers":     {"", "I", (*guest).httpHeaders},

	"get_log_level": {"", "i", func(_ *guest, s []uint64) { s[0] = 0 }}, // all levels
	"log_trace":     logImport("debug"), "log_debug": logImport("debug"), "log_info": logImport("info"),
	"log_warn": logImport("warn"), "log_error": logImport("error"),
}

func (g *guest) varGet(s []uint64) {
	g.st.pause()
	value, found := g.vars[string(g.block(s[0]))]
	if s[0] = 0; found {
		s[0] = g.give(value)
	}
}

func (g *guest) varSet(s []uint64) {
	g.st.pause()
	name, value := g.block(s[0]), g.block(s[1])
	if old, found := g.vars[string(name)]; found {
		g.varSize -= len(name) + len(old) + blockCost
		delete(g.vars, string(name))
	}
	if s[1] == 0 {
		return
	}
	if g.varSize += len(name) + len(value) + blockCost; g.varSize > maxVars {
		g.fault("the variables of a call can hold at most %s; use kv", amount(maxVars))
	}
	if g.vars == nil {
		g.vars = map[string][]byte{}
	}
	g.vars[string(name)] = bytes.Clone(value)
}

// httpRequest is fetch, and reads the whole body.
func (g *guest) httpRequest(s []uint64) {
	var r struct {
		URL, Method     string
		Headers, Header map[string]string // the second is the older name
	}
	if raw := g.block(s[0]); len(raw) > maxHead || json.Unmarshal(raw, &r) != nil {
		g.fault("http_request expects JSON with url, method and headers, of at most %s", amount(maxHead))
	}
	if g.st.out != nil && len(g.st.out.way) > 0 {
		g.fault("http_request cannot run while fetch_start or fetch_read is in progress")
	}
	if r.Headers == nil {
		r.Headers = r.Header
	}
	var header [][2]string
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		header = append(header, [2]string{name, r.Headers[name]})
	}
	head, _ := json.Marshal(map[string]any{"url": r.URL, "method": strings.ToUpper(cmp.Or(r.Method, "GET")), "redirect": "follow", "header": header})
	g.response = responseHead{}
	request, _, ok := g.perform(opFetch, head, g.optional(s[1]))
	var piece, body []byte
	if piece, ok = g.await(ok); ok {
		_ = json.Unmarshal(piece, &g.response) // the engine's own
	}
	for more := g.response.Body; more && ok; more = piece != nil {
		_, _, ok = g.perform(opRead, int32(request))
		piece, ok = g.await(ok)
		if body = append(body, piece...); len(body) > g.st.limits.Memory/2 {
			g.st.halt(ErrMemory)
		} else if len(body) > small {
			g.st.enlarge()
		}
	}
	if s[0] = 0; !ok {
		g.response = responseHead{}
	} else if len(body) > 0 {
		s[0] = g.give(body)
	}
}

// await returns the result of the one request or read that has begun.
func (g *guest) await(begun bool) (result []byte, ok bool) {
	if begun {
		g.perform(opWait, int32(-1))
		_, result, ok = g.perform(opResult)
	}
	return result, ok
}

func (g *guest) httpHeaders(s []uint64) {
	fields := map[string]string{}
	for _, f := range g.response.Header {
		name := strings.ToLower(f[0])
		if before, found := fields[name]; found {
			f[1] = before + ", " + f[1]
		}
		fields[name] = f[1]
	}
	raw, _ := json.Marshal(fields) // strings always encode
	s[0] = g.give(raw)
}
