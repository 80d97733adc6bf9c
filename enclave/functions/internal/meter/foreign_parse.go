package meter

import (
	"bytes"
	"slices"
	"strings"
	"unicode/utf8"
)

// Limits on the structure of a foreign module, which is an untrusted module from a tenant. They are checked before wazero
// sees the module, because wazero allocates whatever sizes a module declares.
const (
	maxTypes     = 2000
	maxParams    = 64
	maxResults   = 16
	maxImports   = 256
	maxFunctions = 50_000
	maxGlobals   = 1000
	maxExports   = 4096
	maxTables    = 4
	maxTableSize = 1 << 16 // entries of one table, and of all element segments together
	maxSegments  = 100_000 // the most that Go's linker writes
	maxLocals    = 10_000  // in one function
	maxAllLocals = 1 << 21 // in all functions; three bytes can declare thousands of locals, and wazero allocates for each
	maxTargets   = 65_520  // targets of one br_table, and also the nesting depth of blocks
)

// Section IDs of the binary format, §5.5.2 of the WebAssembly Core Specification 2.0.
const (
	secCustom    = 0
	secType      = 1
	secImport    = 2
	secFunction  = 3
	secTable     = 4
	secMemory    = 5
	secGlobal    = 6
	secExport    = 7
	secStart     = 8
	secElement   = 9
	secCode      = 10
	secData      = 11
	secDataCount = 12
	secTag       = 13 // unsupported; the IDs below it are all supported, so it also serves as their count
)

// Kinds of imports and exports, §5.5.5.
const (
	kindFunc   = 0
	kindGlobal = 3
)

var magic = []byte("\x00asm\x01\x00\x00\x00")

// sectionOrder is the order of sections in a module, §5.5.16.
var sectionOrder = []byte{
	secType, secImport, secFunction, secTable, secMemory, secGlobal,
	secExport, secStart, secElement, secDataCount, secCode, secData,
}

type funcType struct{ params, results []byte }

// stackEffect returns how a call of this type changes the height of the operand stack.
func (t funcType) stackEffect() int { return len(t.results) - len(t.params) }

// parsedModule is what the instrumentation pass knows about its input, the original module. While parsing, the pass already
// converts the sections that contain function indices to their form in its output, the instrumented module.
type parsedModule struct {
	Module
	isEngine   bool           // the input is the JavaScript engine
	raw, out   [secTag][]byte // contents of the sections of the input and of the output, by ID; nil if absent
	types      []funcType
	functions  []uint32          // the type index of each function, starting with the imports
	globals    int               // number of globals
	mutable    []uint32          // indices of the mutable globals that hold numbers
	exports    [][]byte          // encoded entries of the output's export section
	refs       []uint32          // the functions that the code names in ref.func
	refGlobal  map[uint32]uint32 // the position in refs of each of those functions
	bodies     []body
	locals     uint64 // total number of locals in all functions
	entries    int    // total number of data segments, element segments and elements
	tableSlots int    // the most entries that all tables together can have
	added      meterGlobals
}

// addedImports returns the names of the pass's imports.
func (m *parsedModule) addedImports() []string {
	if m.isEngine {
		return []string{ImportRefuel, ImportTrap, ImportCall, ImportReject}
	}
	return []string{ImportRefuel, ImportTrap}
}

// outputIndex converts the index of a function in the input to its index in the output, which has more imports.
func (m *parsedModule) outputIndex(i uint32) uint32 {
	if int(i) >= len(m.Imports) {
		return i + uint32(len(m.addedImports()))
	}
	return i
}

// parse applies the corrections, parses all sections, and checks the limits on the module's structure.
func (m *parsedModule) parse(wasm []byte, corrections []Correction) error {
	m.refGlobal = map[uint32]uint32{}
	if err := m.splitSections(wasm); err != nil {
		return err
	}
	if len(corrections) > 0 {
		if err := m.applyCorrections(corrections); err != nil {
			return err
		}
	}

	parsers := [secTag]func(*reader){
		secType:      m.parseTypes,
		secImport:    m.parseImports,
		secFunction:  m.parseFunctions,
		secTable:     m.parseTables,
		secMemory:    m.parseMemory,
		secGlobal:    m.parseGlobals,
		secExport:    m.parseExports,
		secStart:     m.parseStart,
		secElement:   m.parseElements,
		secDataCount: func(r *reader) { r.u32() },
		secCode:      m.parseCode,
		secData:      m.parseData,
	}
	for _, id := range sectionOrder {
		r := &reader{b: m.raw[id]}
		if r.b == nil {
			if id == secStart || id == secDataCount {
				continue
			}
			r.b = []byte{0} // all other sections are vectors, so an absent one is parsed as an empty vector
		}
		parsers[id](r)
		if err := r.expectEnd(); err != nil {
			return err
		}
	}
	return nil
}

// splitSections stores the contents of each section in m.raw. It drops custom sections, which do not affect execution.
func (m *parsedModule) splitSections(wasm []byte) error {
	r := &reader{b: wasm}
	head := r.readBytes(len(magic))
	// The header of a component starts with the same four bytes as that of a module, but ends with a layer field of 1.
	isComponent := bytes.HasPrefix(head, magic[:4]) && bytes.HasSuffix(head, []byte{1, 0})
	if isComponent {
		r.failUnsupported(featureComponents)
	} else if !bytes.Equal(head, magic) {
		return refuse("not a version 1 module")
	}

	last := -1 // the position of the previous section in sectionOrder
	for r.hasMore() {
		id := r.byte()
		body := r.readBytes(int(r.u32()))
		position := slices.Index(sectionOrder, id) // -1 for an unknown ID
		switch {
		case id == secCustom:
			custom := &reader{b: body}
			name := custom.readName()
			if !utf8.ValidString(name) || custom.err != nil {
				r.fail("invalid name of a section")
			}
		case id == secTag:
			r.failUnsupported(featureExceptions)
		case position <= last:
			r.fail("unknown or misplaced section")
		default:
			m.raw[id] = body
			last = position
		}
	}
	return r.err
}

func (m *parsedModule) parseTypes(r *reader) {
	readTypes := func(things string, limit int) (types []byte) {
		for range r.vectorLength(things, limit) {
			types = append(types, r.valueType())
		}
		return types
	}
	for range r.vectorLength("types", maxTypes) {
		if form := r.byte(); form >= 0x4e && form < typeFunc { // recursive types, subtypes, arrays and structs
			r.failUnsupported(featureGC)
		} else if form != typeFunc {
			r.fail("unknown type")
		}
		params := readTypes("parameters in one function", maxParams)
		results := readTypes("results in one function", maxResults)
		m.types = append(m.types, funcType{params, results})
	}
}

func (m *parsedModule) parseImports(r *reader) {
	for range r.vectorLength("imports", maxImports) {
		f := Function{Module: r.readName(), Name: r.readName()}
		if r.byte() != kindFunc {
			r.failUnsupported(featureLinking)
		}
		t := r.readIndex("type", len(m.types))
		if r.err != nil {
			return
		}
		if f.Module == ModuleName {
			r.err = refuse("it imports from %q, which is reserved", ModuleName)
		}
		f.Params = m.types[t].params
		f.Results = m.types[t].results
		m.Imports = append(m.Imports, f)
		m.functions = append(m.functions, t)
	}
}

func (m *parsedModule) parseFunctions(r *reader) {
	for range r.vectorLength("functions", maxFunctions) {
		m.functions = append(m.functions, r.readIndex("type", len(m.types)))
	}
}

// readLimits reads the initial and the maximum size of a table or a memory. If there is no maximum, it returns
// noMaximum in its place.
func (r *reader) readLimits(noMaximum uint32) (initial, maximum uint32) {
	switch flags := r.byte(); {
	case flags == 0: // no maximum follows
		return r.u32(), noMaximum
	case flags == 1:
		return r.u32(), r.u32()
	case flags&4 != 0: // the flag of a 64-bit address space
		r.failUnsupported(featureMemory64)
	default:
		r.failUnsupported(featureThreads)
	}
	return 0, 0
}

// parseTables parses the table section, and gives every table a maximum size in the output.
func (m *parsedModule) parseTables(r *reader) {
	n := r.vectorLength("tables", maxTables)
	out := appendU32(nil, n)
	for range n {
		t := r.valueType()
		initial, maximum := r.readLimits(maxTableSize)
		r.checkLimit(uint64(initial), "entries in a table", maxTableSize)
		maximum = min(maximum, maxTableSize)
		out = append(out, t, 1) // the flag 1 announces a maximum
		out = appendU32(appendU32(out, initial), maximum)
		m.tableSlots += int(maximum)
	}
	m.out[secTable] = out
}

// parseMemory parses the memory section. A module without a memory gets an empty one, because the pass's helper
// functions need it.
func (m *parsedModule) parseMemory(r *reader) {
	switch r.u32() { // the number of memories
	case 0:
		m.out[secMemory] = []byte{1, 1, 0, 0} // one memory, with an initial and a maximum size of 0
	case 1:
		m.MemoryMin, _ = r.readLimits(0)
		m.out[secMemory] = r.b
	default:
		r.failUnsupported(featureMemories)
	}
}

// copyConstant reads a constant expression and appends it to out. It converts a function index to its value in the output.
func (m *parsedModule) copyConstant(out []byte, r *reader) []byte {
	start := r.pos
	switch op := r.byte(); op {
	case opRefFunc:
		out = appendU32(append(out, op), m.outputIndex(r.readIndex("function", len(m.functions))))
		start = r.pos // the instruction is already in out, so only the final end remains to be copied
	case opRefNull:
		r.valueType()
	case opI32Const, opI64Const, opF32Const, opF64Const:
		r.skipImmediates(op)
	default:
		r.failUnsupported(featureConstants)
	}
	if r.byte() != opEnd {
		r.failUnsupported(featureConstants)
	}
	return append(out, r.b[start:r.pos]...)
}

func (m *parsedModule) parseGlobals(r *reader) {
	n := r.vectorLength("globals", maxGlobals)
	out := appendU32(nil, n)
	for i := range n {
		t := r.valueType()
		mutable := r.byte()
		out = m.copyConstant(append(out, t, mutable), r)
		if mutable != 0 && (t == typeFuncRef || t == typeExternRef) {
			m.SingleUse = true // a snapshot cannot hold a reference, which is valid only in its own instance
		} else if mutable != 0 {
			m.mutable = append(m.mutable, i)
		}
	}
	m.globals = int(n)
	m.out[secGlobal] = out
}

// parseExports parses the export section. The output exports only the functions that the module defines itself. Exports
// of other kinds are kept only for the JavaScript engine, because the host needs no others.
func (m *parsedModule) parseExports(r *reader) {
	for range r.vectorLength("exports", maxExports) {
		name := r.readName()
		if strings.HasPrefix(name, ModuleName+".") {
			r.fail("an export with a reserved name")
		}
		kind := r.byte()
		if kind != kindFunc {
			index := r.u32()
			if m.isEngine {
				m.addExport(name, kind, index)
			}
			continue
		}
		i := r.readIndex("function", len(m.functions))
		if r.err == nil && int(i) >= len(m.Imports) {
			t := m.types[m.functions[i]]
			m.Exports = append(m.Exports, Function{Name: name, Params: t.params, Results: t.results})
			m.addExport(name, kindFunc, m.outputIndex(i))
		}
	}
}

func (m *parsedModule) addExport(name string, kind byte, index uint32) {
	m.exports = append(m.exports, appendU32(append(appendName(nil, name), kind), index))
}

// parseStart turns the start function into an export, so that it runs only after the host has set the limits.
func (m *parsedModule) parseStart(r *reader) {
	i := r.readIndex("function", len(m.functions))
	if int(i) < len(m.Imports) {
		r.fail("an import as the start function")
	}
	m.addExport(ExportStart, kindFunc, m.outputIndex(i))
	m.Start = true
}

// parseElements parses the element section, and converts its function indices for the output. A segment has one of the
// eight forms of §5.5.12, whose number consists of three flags.
func (m *parsedModule) parseElements(r *reader) {
	const (
		passive     = 1 // the segment is passive or declarative, and so has no offset
		explicit    = 2 // an active segment names its table
		expressions = 4 // the elements are constant expressions instead of function indices
	)
	n := r.vectorLength("element segments", maxTableSize)
	out := appendU32(nil, n)
	var total uint64
	for range n {
		const formCount = 8
		form := r.readIndex("form of element segment", formCount)
		out = appendU32(out, form)
		if form&(passive|explicit) == explicit {
			out = appendU32(out, r.u32()) // the table
		}
		if form&passive == 0 {
			out = m.copyConstant(out, r) // the offset
		}
		hasType := form&(passive|explicit) != 0
		if hasType && form&expressions != 0 {
			out = append(out, r.valueType())
		} else if hasType {
			out = append(out, r.byte()) // the element kind
		}

		count := r.vectorLength("elements", maxTableSize)
		total += uint64(count)
		r.checkLimit(total, "elements", maxTableSize)
		out = appendU32(out, count)
		for ; count > 0 && r.err == nil; count-- {
			if form&expressions != 0 {
				out = m.copyConstant(out, r)
			} else {
				function := r.readIndex("function", len(m.functions))
				out = appendU32(out, m.outputIndex(function))
			}
		}
	}
	m.out[secElement] = out
	m.entries += int(n) + int(total)
}

// parseData parses the data section, and refuses a segment that lies outside the initial memory. wazero would detect
// that only while creating an instance, and would then leak that instance's memory.
func (m *parsedModule) parseData(r *reader) {
	const passive, explicit = 1, 2           // forms of a segment, §5.5.14
	memoryBytes := uint64(m.MemoryMin) << 16 // a page has 64 KiB
	var offset []byte
	for range r.vectorLength("data segments", maxSegments) {
		const formCount = 3
		form := r.readIndex("form of data segment", formCount)
		if form == explicit {
			r.expectMemoryZero()
		}
		if form != passive {
			offset = m.copyConstant(offset[:0], r)
		}
		size := len(r.readBytes(int(r.u32())))
		if r.err == nil && form != passive && uint64(constantAddress(offset))+uint64(size) > memoryBytes {
			r.fail("a data segment outside the initial memory")
		}
		m.entries++
	}
	m.out[secData] = m.raw[secData]
	m.out[secDataCount] = m.raw[secDataCount]
}

// constantAddress decodes a constant expression that consists of an i32.const and an end. The result is meaningless for
// any other expression, but validation refuses those as offsets.
func constantAddress(constant []byte) uint32 {
	digits := constant[1 : len(constant)-1] // the signed LEB128 number between the two opcodes
	var v int32
	for i, digit := range digits {
		v |= int32(digit&0x7f) << (7 * i)
	}
	unused := max(0, 32-7*len(digits))
	return uint32(v << unused >> unused) // extend the sign
}

// body is the code of a function, with the counts that determine how long it takes to compile.
type body struct {
	locals, code            []byte
	variables               int // parameters, plus locals, plus the greatest height of the operand stack
	instructions, calls     int
	helpers                 int // instructions that the pass replaces with calls of its helper functions
	charges                 int // charges that the pass inserts into straight-line code
	blocks, loops, branches int
	indirect                int // calls through a table
	values                  int // parameters and results of all calls
	size                    Size
}

func (m *parsedModule) parseCode(r *reader) {
	defined := m.functions[len(m.Imports):]
	if int(r.u32()) != len(defined) {
		r.fail("invalid: functions and bodies differ in number")
	}
	for i := 0; i < len(defined) && r.err == nil; i++ {
		size := int(r.u32())
		r.readBytes(size)
		if r.err != nil {
			return
		}
		// This reader covers only the body, but keeps the section's offsets for error messages.
		bodyReader := &reader{b: r.b[:r.pos], pos: r.pos - size}
		params := len(m.types[defined[i]].params)
		m.bodies = append(m.bodies, m.parseBody(bodyReader, params))
		r.err = bodyReader.expectEnd()
	}
}

// parseBody parses and measures the body of a function with the given number of parameters.
func (m *parsedModule) parseBody(r *reader, params int) body {
	b := m.parseLocals(r, params)
	var in instruction
	var operands operandStack
	paths := pathLengths{open: []label{{}}}
	depth := 1 // open blocks, including the function itself
	for depth > 0 && r.err == nil {
		m.readInstruction(r, &in)
		operands.applyInstruction(&in)
		b.size.add(sizeOf(&in))
		b.branches += len(in.labels)
		for _, label := range in.labels {
			if uint64(label) >= uint64(depth) {
				r.fail("invalid: a branch leaves its function")
				return b
			}
		}
		if paths.chargeBefore(&in) > 0 {
			b.charges++
			b.size.add(chargeSize)
		}
		paths.advancePast(&in)
		b.countInstruction(&in)
		if changesTablesOrSegments(&in) {
			m.SingleUse = true
		}

		switch in.op {
		case opBlock, opLoop, opIf:
			depth++
			r.checkLimit(uint64(depth), "nested blocks", maxTargets)
		case opEnd:
			depth--
		case opRefFunc:
			if _, known := m.refGlobal[in.index]; !known {
				m.refGlobal[in.index] = uint32(len(m.refs))
				m.refs = append(m.refs, in.index)
				r.checkLimit(uint64(len(m.refs)), "functions in ref.func", maxGlobals)
			}
		}
	}
	b.variables += operands.highest
	return b
}

// parseLocals parses the declarations of a function's locals. It returns a body whose instructions are not counted yet.
func (m *parsedModule) parseLocals(r *reader, params int) body {
	start := r.pos
	variables := uint64(params)
	for range r.vectorLength("locals in one function", maxLocals) {
		variables += uint64(r.u32())
		r.valueType()
	}
	r.checkLimit(variables, "locals in one function", maxLocals)
	m.locals += variables
	r.checkLimit(m.locals, "locals", maxAllLocals)
	return body{
		locals:    r.b[start:r.pos],
		code:      r.b[r.pos:],
		variables: int(variables),
		// The size starts with an estimate of the function's fixed overhead and of its variables, for each mode.
		size: Size{Compiled: 512 + 8*int(variables), Interpreted: operationBytes * (32 + int(variables))},
	}
}

// countInstruction adds an instruction to the counts of instructions, helpers, blocks and calls.
func (b *body) countInstruction(in *instruction) {
	b.instructions++
	if mayCallHelper(in) {
		b.helpers++
	}
	switch in.op {
	case opLoop:
		b.loops++
		b.blocks++
	case opBlock, opIf:
		b.blocks++
	case opCallInd:
		b.indirect++
		b.calls++
		b.values += in.values
	case opCall:
		b.calls++
		b.values += in.values
	}
}

// mayCallHelper reports whether the pass may replace an instruction with a call of one of its helper functions.
func mayCallHelper(in *instruction) bool {
	switch in.op {
	case opMemoryGrow:
		return true
	case opPrefixFC:
		return in.index >= memoryInit // the bulk memory and table instructions, which follow the saturating conversions
	}
	return wrongRemainders && slices.Contains(remainderOps, in.op)
}

// changesTablesOrSegments reports whether an instruction changes state that a snapshot of memory and globals does not
// capture.
func changesTablesOrSegments(in *instruction) bool {
	if in.op == opPrefixFC {
		return in.index == dataDrop || (in.index >= tableInit && in.index != tableSize) // data.drop, and every table instruction except table.size
	}
	return in.op == opTableSet
}
