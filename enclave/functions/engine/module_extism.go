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

// blocks implements Extism's host memory, which lies outside the module's linear memory. The upper 32 bits of an address
// are the ID of a block, starting at 1, and the lower 32 bits are an offset into it. IDs are not reused, so a double free
// never hits another block. Extism's plug-in development kit (PDK) for Go frees some blocks twice.
type blocks struct {
	all       map[uint32][]byte
	lastID    uint32
	size      int // bytes of all blocks, including blockCost for each
	peakCount int // the most blocks that existed at once; the map never frees their entries
}

const (
	blockCost = 64      // bytes that are charged for a block, in addition to its contents
	mapSlack  = 16      // further bytes that a map entry uses just after the map has doubled
	maxVars   = 1 << 20 // bytes of all variables, as in Extism
	maxNames  = 1 << 20 // bytes that a module may output during its load, which is its list of function names
)

// add takes ownership of data as a new block, and returns its address.
func (b *blocks) add(data []byte) uint64 {
	if data == nil {
		data = []byte{} // bytesFrom uses nil to mean that there is no block
	}
	if b.all == nil {
		b.all = map[uint32][]byte{}
	}
	b.lastID = b.lastID%math.MaxInt32 + 1 // keep addresses positive, because a negative result is a refusal
	b.all[b.lastID] = data
	b.size += len(data) + blockCost
	b.peakCount = max(b.peakCount, len(b.all))
	return uint64(b.lastID) << 32
}

// bytesFrom returns the bytes from an address to the end of its block, or nil.
func (b *blocks) bytesFrom(address uint64) []byte {
	data := b.all[uint32(address>>32)]
	offset := uint64(uint32(address))
	if offset > uint64(len(data)) {
		return nil
	}
	return data[offset:]
}

// free wipes and removes the block that starts at address. It ignores any other address.
func (b *blocks) free(address uint64) {
	if data := b.bytesFrom(address); data != nil && uint32(address) == 0 {
		clear(data)
		delete(b.all, uint32(address>>32))
		b.size -= len(data) + blockCost
	}
}

// freeAll wipes and removes all blocks. They may contain keys.
func (b *blocks) freeAll() {
	for _, data := range b.all {
		clear(data)
	}
	b.all = nil
	b.size = 0
	b.peakCount = 0
}

// heldBytes returns the memory that the blocks occupy, including the map entries that remain from freed blocks.
func (b *blocks) heldBytes() int {
	freedEntries := b.peakCount - len(b.all)
	return b.size + freedEntries*blockCost + b.peakCount*mapSlack
}

// allocBlock allocates a block of n bytes. All blocks together may use half of the call's memory limit.
func (g *guest) allocBlock(n uint64) (address uint64, data []byte) {
	if room := g.st.limits.Memory/2 - g.blocks.size - blockCost; room < 0 || n > uint64(room) {
		g.st.halt(ErrMemory)
	}
	if g.blocks.size+int(n) > smallCallBytes {
		g.st.becomeLarge()
	}
	g.st.checkpoint()
	data = make([]byte, n)
	return g.blocks.add(data), data
}

// freeBlocks frees blocks. If one holds the output, the output is copied first. If one holds the input, the input becomes
// empty.
func (g *guest) freeBlocks(addresses ...uint64) {
	for _, address := range addresses {
		if address>>32 == g.outputAt>>32 { // both addresses have the same block ID
			g.copyOutput()
		}
		inputStart := g.inputBlock >> 32 << 32 // clear the offset, because input_set may have pointed into the middle of the block
		if address == inputStart {
			g.input = nil
		}
		g.blocks.free(address)
	}
}

// copyOutput copies the output out of its block, so that the module may free the block. output_set cannot make that copy,
// because Extism lets a module fill the block afterwards.
func (g *guest) copyOutput() {
	if g.outputAt != 0 {
		g.output = bytes.Clone(g.output)
		g.outputAt = 0
	}
}

// newBlock allocates a block with a copy of data, and returns its address.
func (g *guest) newBlock(data []byte) uint64 {
	address, to := g.allocBlock(uint64(len(data)))
	copy(to, data)
	return address
}

// blockAt returns the bytes from an address to the end of its block, or nil for address 0. Any other address outside a
// block ends the call.
func (g *guest) blockAt(address uint64) []byte {
	data := g.blocks.bytesFrom(address)
	if data == nil && address != 0 {
		g.haltForMisuse("the module passed %#x, which is not an allocated block", address)
	}
	return data
}

// checkedSlice returns n bytes of data, starting at offset. It ends the call if they are out of bounds.
func (g *guest) checkedSlice(data []byte, offset, n uint64) []byte {
	if offset > uint64(len(data)) || n > uint64(len(data))-offset {
		g.haltForMisuse("the module passed an address that is out of bounds")
	}
	return data[offset:][:n]
}

// blockText returns the contents of a block as valid UTF-8, truncated to limit bytes.
func (g *guest) blockText(address uint64, limit int) string {
	g.st.checkpoint()
	data := g.blockAt(address)
	return truncateText(string(data[:min(len(data), limit+1)]), limit) // the extra byte lets truncateText see that the text is too long
}

// freeingParams wraps an import so that it frees the blocks that are passed to it. Extism's hosts do that, and the PDKs
// rely on it.
func freeingParams(f hostFunction) hostFunction {
	return hostFunction{f.params, f.results, func(g *guest, s []uint64) {
		var addresses [2]uint64
		copy(addresses[:], s[:len(f.params)])
		f.run(g, s)
		g.freeBlocks(addresses[:len(f.params)]...)
	}}
}

// logImport returns an import that logs the contents of a block at the given level.
func logImport(level string) hostFunction {
	return freeingParams(hostFunction{"I", "", func(g *guest, s []uint64) {
		g.st.checkpoint()
		data := g.blockAt(s[0])
		g.st.logs.add(level, data[:min(len(data), maxLogLine+1)]) // the extra byte lets the log see that the line is too long
	}})
}

func blockLength(g *guest, s []uint64) { s[0] = uint64(len(g.blocks.bytesFrom(s[0]))) }

// extismImports are the functions of the import module extism:host/env. Each entry gives the parameter types, the result
// types and the implementation. In the types, i is an i32 and I is an i64. The implementation reads its parameters from the
// stack s, and writes its result to s[0]. Moving data costs fuel, but does not count as a host call.
var extismImports = map[string]hostFunction{
	"alloc": {"I", "I", func(g *guest, s []uint64) {
		if s[0] != 0 {
			s[0], _ = g.allocBlock(s[0])
		}
	}},
	"free":          {"I", "", func(g *guest, s []uint64) { g.freeBlocks(s[0]) }},
	"length":        {"I", "I", blockLength},
	"length_unsafe": {"I", "I", blockLength},
	"load_u8":       {"I", "i", func(g *guest, s []uint64) { s[0] = uint64(g.checkedSlice(g.blocks.bytesFrom(s[0]), 0, 1)[0]) }},
	"load_u64": {"I", "I", func(g *guest, s []uint64) {
		s[0] = binary.LittleEndian.Uint64(g.checkedSlice(g.blocks.bytesFrom(s[0]), 0, 8))
	}},
	"store_u8": {"Ii", "", func(g *guest, s []uint64) { g.checkedSlice(g.blocks.bytesFrom(s[0]), 0, 1)[0] = byte(s[1]) }},
	"store_u64": {"II", "", func(g *guest, s []uint64) {
		binary.LittleEndian.PutUint64(g.checkedSlice(g.blocks.bytesFrom(s[0]), 0, 8), s[1])
	}},

	"input_length":   {"", "I", func(g *guest, s []uint64) { s[0] = uint64(len(g.input)) }},
	"input_offset":   {"", "I", func(g *guest, s []uint64) { s[0] = g.inputBlock }},
	"input_load_u8":  {"I", "i", func(g *guest, s []uint64) { s[0] = uint64(g.checkedSlice(g.input, s[0], 1)[0]) }},
	"input_load_u64": {"I", "I", func(g *guest, s []uint64) { s[0] = binary.LittleEndian.Uint64(g.checkedSlice(g.input, s[0], 8)) }},
	"output_set":     {"II", "", (*guest).outputSet},
	"error_set": {"I", "", func(g *guest, s []uint64) {
		g.thrown = nil
		if s[0] != 0 {
			g.thrown = &ScriptError{Name: "Error", Message: g.blockText(s[0], maxErrorMessage)}
		}
	}},

	// No PDK uses the next six functions.
	"input_set": {"II", "", func(g *guest, s []uint64) {
		g.input = g.checkedSlice(g.blockAt(s[0]), 0, s[1])
		g.inputBlock = s[0]
	}},
	"output_offset": {"", "I", func(g *guest, s []uint64) { s[0] = g.outputAt }},
	"output_length": {"", "I", func(g *guest, s []uint64) { s[0] = uint64(len(g.output)) }},
	"memory_bytes":  {"", "I", func(g *guest, s []uint64) { s[0] = uint64(g.blocks.size) }},
	"error_get": {"", "I", func(g *guest, s []uint64) {
		s[0] = 0
		if g.thrown != nil {
			s[0] = g.newBlock([]byte(g.thrown.Message))
		}
	}},
	"reset": {"", "", func(g *guest, _ []uint64) {
		g.st.checkpoint()
		g.blocks.freeAll()
		g.input = nil
		g.inputBlock = 0
		g.output = nil
		g.outputAt = 0
		g.thrown = nil
	}},

	"config_get": freeingParams(operationImport(opSecret, "b")), // one parameter, the block with the secret's name
	"var_get":    freeingParams(hostFunction{"I", "I", (*guest).varGet}),
	"var_set":    freeingParams(hostFunction{"II", "", (*guest).varSet}),

	"http_request":     freeingParams(hostFunction{"II", "I", (*guest).httpRequest}),
	"http_status_code": {"", "i", func(g *guest, s []uint64) { s[0] = uint64(g.response.Status) }},
	"http_headers":     {"", "I", (*guest).httpHeaders},

	"get_log_level": {"", "i", func(_ *guest, s []uint64) { s[0] = 0 }}, // all levels
	"log_trace":     logImport("debug"),
	"log_debug":     logImport("debug"),
	"log_info":      logImport("info"),
	"log_warn":      logImport("warn"),
	"log_error":     logImport("error"),
}

// outputSet implements output_set(address, length).
func (g *guest) outputSet(s []uint64) {
	output := g.checkedSlice(g.blockAt(s[0]), 0, s[1])
	g.st.checkpoint()
	loading := g.st.host == nil
	if !loading && len(output) > g.st.limits.Response {
		g.st.halt(tooLarge("the result has", len(output), g.st.limits.Response, "result"))
	}
	if loading && len(output) > maxNames {
		g.st.halt(overLimit(ErrTooLarge, ": the list of names has %d bytes, and the limit is %s", len(output), formatBytes(maxNames)))
	}
	g.output = output
	g.outputAt = s[0]
}

// varGet implements var_get(name). It returns a block with the value, or 0 if the variable is not set.
func (g *guest) varGet(s []uint64) {
	g.st.checkpoint()
	value, found := g.vars[string(g.blockAt(s[0]))]
	s[0] = 0
	if found {
		s[0] = g.newBlock(value)
	}
}

// varSet implements var_set(name, value). A value of 0 deletes the variable.
func (g *guest) varSet(s []uint64) {
	g.st.checkpoint()
	name := g.blockAt(s[0])
	value := g.blockAt(s[1])
	if old, found := g.vars[string(name)]; found {
		g.varSize -= len(name) + len(old) + blockCost
		delete(g.vars, string(name))
	}
	if s[1] == 0 {
		return
	}
	g.varSize += len(name) + len(value) + blockCost
	if g.varSize > maxVars {
		g.haltForMisuse("the variables of a call can hold at most %s; use kv", formatBytes(maxVars))
	}
	if g.vars == nil {
		g.vars = map[string][]byte{}
	}
	g.vars[string(name)] = bytes.Clone(value)
}

// httpRequest implements http_request(request, body) on top of the fetch operations. It returns a block with the whole
// response body, or 0 if the body is empty or the request failed.
func (g *guest) httpRequest(s []uint64) {
	var r struct {
		URL, Method     string
		Headers, Header map[string]string // Header is the older name of Headers
	}
	if raw := g.blockAt(s[0]); len(raw) > maxHead || json.Unmarshal(raw, &r) != nil {
		g.haltForMisuse("http_request expects JSON with url, method and headers, of at most %s", formatBytes(maxHead))
	}
	if g.st.requests != nil && len(g.st.requests.inFlight) > 0 {
		g.haltForMisuse("http_request cannot run while fetch_start or fetch_read is in progress")
	}
	if r.Headers == nil {
		r.Headers = r.Header
	}
	var header [][2]string
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		header = append(header, [2]string{name, r.Headers[name]})
	}
	head, _ := json.Marshal(map[string]any{
		"url":      r.URL,
		"method":   strings.ToUpper(cmp.Or(r.Method, "GET")),
		"redirect": "follow",
		"header":   header,
	})

	g.response = responseHead{}
	body, ok := g.fetchWhole(head, g.optionalBlock(s[1]))
	s[0] = 0
	if !ok {
		g.response = responseHead{}
	} else if len(body) > 0 {
		s[0] = g.newBlock(body)
	}
}

// fetchWhole sends a request, stores the head of the response in g.response, and reads the whole response body. It
// reports false if an operation was refused or failed.
func (g *guest) fetchWhole(head []byte, requestBody any) (body []byte, ok bool) {
	request, _, ok := g.performOperation(opFetch, head, requestBody)
	if !ok {
		return nil, false
	}
	response, ok := g.awaitResult()
	if !ok {
		return nil, false
	}
	_ = json.Unmarshal(response, &g.response) // the engine produced this JSON itself
	if !g.response.Body {
		return nil, true
	}

	for {
		if _, _, ok := g.performOperation(opRead, int32(request)); !ok {
			return nil, false
		}
		piece, ok := g.awaitResult()
		if !ok {
			return nil, false
		}
		body = append(body, piece...)
		if len(body) > g.st.limits.Memory/2 {
			g.st.halt(ErrMemory)
		}
		if len(body) > smallCallBytes {
			g.st.becomeLarge()
		}
		if piece == nil { // the end of the body
			return body, true
		}
	}
}

// awaitResult waits for the only request or read that is in flight, and returns its result.
func (g *guest) awaitResult() (result []byte, ok bool) {
	const noTimeLimit = int32(-1)
	g.performOperation(opWait, noTimeLimit)
	_, result, ok = g.performOperation(opResult)
	return result, ok
}

// httpHeaders implements http_headers. It returns the header fields of the last response as a JSON object.
func (g *guest) httpHeaders(s []uint64) {
	fields := map[string]string{}
	for _, f := range g.response.Header {
		name := strings.ToLower(f[0])
		if before, found := fields[name]; found {
			f[1] = before + ", " + f[1] // join the values of a repeated field
		}
		fields[name] = f[1]
	}
	raw, _ := json.Marshal(fields) // strings always encode
	s[0] = g.newBlock(raw)
}
