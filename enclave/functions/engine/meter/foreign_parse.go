package meter

import (
	"bytes"
	"slices"
	"strings"
	"unicode/utf8"
)

// Bounds on the shape of a foreign module. They hold before wazero sees a byte, because it allocates what a module announces.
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
	maxLocals    = 10_000  // of one function
	maxAllLocals = 1 << 21 // three bytes declare thousands, and wazero allocates for each
	maxTargets   = 65_520  // of one br_table, and nested blocks
)

// Section ids of the binary format, §5.5.2.
const (
	secCustom, secType, secImport, secFunction, secTable, secMemory = 0, 1, 2, 3, 4, 5
	secGlobal, secExport, secStart, secElement, secCode, secData    = 6, 7, 8, 9, 10, 11
	secDataCount, secTag                                            = 12, 13
)

const typeI32, typeI64, kindFunc, kindGlobal = 0x7f, 0x7e, 0, 3

var magic = []byte("\x00asm\x01\x00\x00\x00")

// sectionOrder is the order of sections in a module, §5.5.16.
var sectionOrder = []byte{secType, secImport, secFunction, secTable, secMemory, secGlobal, secExport, secStart, secElement, secDataCount, secCode, secData}

type funcType struct{ params, results []byte }

func (t funcType) net() int { return len(t.results) - len(t.params) }

// foreign is the outline of the input. Sections with indices of functions are kept as the output has them.
type foreign struct {
	Module
	engine    bool           // the input is the JavaScript engine
	raw, out  [secTag][]byte // sections; nil if absent
	types     []funcType
	functions []uint32 // their types, imports first
	globals   int
	mutable   []uint32          // globals that hold numbers
	exports   [][]byte          // entries of the output
	refs      []uint32          // functions that code names in ref.func
	refGlobal map[uint32]uint32 // their places in refs
	bodies    []body
	locals    uint64 // of all functions
	entries   int    // data segments, element segments and elements
	slots     int    // the most entries that the tables can have
	added     meterGlobals
}

// addedImports returns the names of the pass's imports.
func (m *foreign) addedImports() []string {
	if m.engine {
		return []string{ImportRefuel, ImportTrap, ImportCall, ImportReject}
	}
	return []string{ImportRefuel, ImportTrap}
}

// shift returns the index of a function in the output, which has more imports.
func (m *foreign) shift(i uint32) uint32 {
	if int(i) >= len(m.Imports) {
		return i + uint32(len(m.addedImports()))
	}
	return i
}

func (m *foreign) parse(wasm []byte, corrections []Correction) error {
	m.refGlobal = map[uint32]uint32{}
	err := m.split(wasm)
	if err == nil && len(corrections) > 0 {
		err = m.correct(corrections)
	}
	if err != nil {
		return err
	}
	parsers := [secTag]func(*reader){
		secType: m.parseTypes, secImport: m.parseImports, secFunction: m.parseFunctions, secTable: m.parseTables, secMemory: m.parseMemory,
		secGlobal: m.parseGlobals, secExport: m.parseExports, secStart: m.parseStart, secElement: m.parseElements,
		secDataCount: func(r *reader) { r.u32() }, secCode: m.parseCode, secData: m.parseData,
	}
	for _, id := range sectionOrder {
		r := &reader{b: m.raw[id]}
		if r.b == nil && (id == secStart || id == secDataCount) {
			continue
		} else if r.b == nil {
			r.b = []byte{0} // an empty vector
		}
		if parsers[id](r); r.end() != nil {
			return r.err
		}
	}
	return nil
}

// split finds the sections. Custom ones are dropped: nothing in them runs.
func (m *foreign) split(wasm []byte) error {
	r := &reader{b: wasm}
	if head := r.take(len(magic)); bytes.HasSuffix(head, []byte{1, 0}) && bytes.HasPrefix(head, magic[:4]) {
		r.lacks(featureComponents)
	} else if !bytes.Equal(head, magic) {
		return refuse("not a version 1 module")
	}
	for last := -1; r.more(); {
		id := r.byte()
		body := r.take(int(r.u32()))
		switch place := slices.Index(sectionOrder, id); {
		case id == secCustom:
			if custom := (&reader{b: body}); !utf8.ValidString(custom.name()) || custom.err != nil {
				r.fail("invalid name of a section")
			}
		case id == secTag:
			r.lacks(featureExceptions)
		case place <= last:
			r.fail("unknown or misplaced section")
		default:
			m.raw[id], last = body, place
		}
	}
	return r.err
}

func (m *foreign) parseTypes(r *reader) {
	values := func(things string, limit int) (types []byte) {
		for range r.count(things, limit) {
			types = append(types, r.valueType())
		}
		return types
	}
	for range r.count("types", maxTypes) {
		if form := r.byte(); form >= 0x4e && form < 0x60 {
			r.lacks(featureGC)
		} else if form != 0x60 {
			r.fail("unknown type")
		}
		m.types = append(m.types, funcType{values("parameters in one function", maxParams), values("results in one function", maxResults)})
	}
}

func (m *foreign) parseImports(r *reader) {
	for range r.count("imports", maxImports) {
		f := Function{Module: r.name(), Name: r.name()}
		if r.byte() != kindFunc {
			r.lacks(featureLinking)
		}
		t := r.index("type", len(m.types))
		if r.err != nil {
			return
		}
		if f.Module == ModuleName {
			r.err = refuse("it imports from %q, which is reserved", ModuleName)
		}
		f.Params, f.Results = m.types[t].params, m.types[t].results
		m.Imports, m.functions = append(m.Imports, f), append(m.functions, t)
	}
}

func (m *foreign) parseFunctions(r *reader) {
	for range r.count("functions", maxFunctions) {
		m.functions = append(m.functions, r.index("type", len(m.types)))
	}
}

// limits reads the initial and the largest size of a table or a memory.
func (r *reader) limits(noMaximum uint32) (initial, maximum uint32) {
	switch flags := r.byte(); {
	case flags == 0:
		return r.u32(), noMaximum
	case flags == 1:
		return r.u32(), r.u32()
	case flags&4 != 0:
		r.lacks(featureMemory64)
	default:
		r.lacks(featureThreads)
	}
	return 0, 0
}

// parseTables gives every table a maximum.
func (m *foreign) parseTables(r *reader) {
	n := r.count("tables", maxTables)
	out := appendU32(nil, n)
	for range n {
		t := r.valueType()
		initial, maximum := r.limits(maxTableSize)
		r.atMost(uint64(initial), "entries in a table", maxTableSize)
		out = appendU32(appendU32(append(out, t, 1), initial), min(maximum, maxTableSize))
		m.slots += int(min(maximum, maxTableSize))
	}
	m.out[secTable] = out
}

// parseMemory gives a module without memory an empty one, which the added functions need.
func (m *foreign) parseMemory(r *reader) {
	switch r.u32() {
	case 0:
		m.out[secMemory] = []byte{1, 1, 0, 0}
	case 1:
		m.MemoryMin, _ = r.limits(0)
		m.out[secMemory] = r.b
	default:
		r.lacks(featureMemories)
	}
}

// constant copies a constant expression.
func (m *foreign) constant(out []byte, r *reader) []byte {
	start := r.pos
	switch op := r.byte(); op {
	case opRefFunc:
		out = appendU32(append(out, op), m.shift(r.index("function", len(m.functions))))
		start = r.pos
	case opRefNull:
		r.valueType()
	case opI32Const, opI64Const, opF32Const, opF64Const:
		r.skipImmediates(op)
	default:
		r.lacks(featureConstants)
	}
	if r.byte() != opEnd {
		r.lacks(featureConstants)
	}
	return append(out, r.b[start:r.pos]...)
}

func (m *foreign) parseGlobals(r *reader) {
	n := r.count("globals", maxGlobals)
	out := appendU32(nil, n)
	for i := range n {
		t, mutable := r.valueType(), r.byte()
		out = m.constant(append(out, t, mutable), r)
		if mutable != 0 && (t == typeFuncRef || t == typeExternRef) {
			m.SingleUse = true // a reference means nothing in another instance
		} else if mutable != 0 {
			m.mutable = append(m.mutable, i)
		}
	}
	m.globals, m.out[secGlobal] = int(n), out
}

// parseExports keeps the functions that the module defines. The host needs other exports only of the JavaScript engine.
func (m *foreign) parseExports(r *reader) {
	for range r.count("exports", maxExports) {
		name := r.name()
		if strings.HasPrefix(name, ModuleName+".") {
			r.fail("an export with a reserved name")
		}
		if kind := r.byte(); kind != kindFunc && m.engine {
			m.export(name, kind, r.u32())
		} else if kind != kindFunc {
			r.u32()
		} else if i := r.index("function", len(m.functions)); r.err == nil && int(i) >= len(m.Imports) {
			t := m.types[m.functions[i]]
			m.Exports = append(m.Exports, Function{Name: name, Params: t.params, Results: t.results})
			m.export(name, kindFunc, m.shift(i))
		}
	}
}

func (m *foreign) export(name string, kind byte, index uint32) {
	m.exports = append(m.exports, appendU32(append(appendName(nil, name), kind), index))
}

// parseStart makes the start function an export, so that it runs when the host has set the limits.
func (m *foreign) parseStart(r *reader) {
	i := r.index("function", len(m.functions))
	if int(i) < len(m.Imports) {
		r.fail("an import as the start function")
	}
	m.export(ExportStart, kindFunc, m.shift(i))
	m.Start = true
}

// parseElements reads the eight forms of §5.5.12.
func (m *foreign) parseElements(r *reader) {
	const passive, explicit, expressions = 1, 2, 4
	n, total := r.count("element segments", maxTableSize), uint64(0)
	out := appendU32(nil, n)
	for range n {
		form := r.index("form of element segment", 8)
		out = appendU32(out, form)
		if form&(passive|explicit) == explicit {
			out = appendU32(out, r.u32())
		}
		if form&passive == 0 {
			out = m.constant(out, r)
		}
		if form&(passive|explicit) != 0 && form&expressions != 0 {
			out = append(out, r.valueType())
		} else if form&(passive|explicit) != 0 {
			out = append(out, r.byte())
		}
		count := r.count("elements", maxTableSize)
		total += uint64(count)
		r.atMost(total, "elements", maxTableSize)
		for out = appendU32(out, count); count > 0 && r.err == nil; count-- {
			if form&expressions != 0 {
				out = m.constant(out, r)
			} else {
				out = appendU32(out, m.shift(r.index("function", len(m.functions))))
			}
		}
	}
	m.out[secElement] = out
	m.entries += int(n) + int(total)
}

// parseData refuses a segment outside memory. wazero would notice it only in an instance, and never free that one's memory.
func (m *foreign) parseData(r *reader) {
	const passive, explicit = 1, 2
	var offset []byte
	for range r.count("data segments", maxSegments) {
		form := r.index("form of data segment", 3)
		if form == explicit {
			r.memoryZero()
		}
		if form != passive {
			offset = m.constant(offset[:0], r)
		}
		size := len(r.take(int(r.u32())))
		if r.err == nil && form != passive && uint64(address(offset))+uint64(size) > uint64(m.MemoryMin)<<16 {
			r.fail("a data segment outside the initial memory")
		}
		m.entries++
	}
	m.out[secData], m.out[secDataCount] = m.raw[secData], m.raw[secDataCount]
}

// address returns the value of an i32.const with its end. Validation refuses other offsets.
func address(constant []byte) uint32 {
	digits := constant[1 : len(constant)-1]
	var v int32
	for i, digit := range digits {
		v |= int32(digit&0x7f) << (7 * i)
	}
	unused := max(0, 32-7*len(digits))
	return uint32(v << unused >> unused) // with its sign
}

// body is a function's code, with the measures that decide how long it compiles.
type body struct {
	locals, code            []byte
	variables               int // parameters, locals, and the most operands at one time
	instructions, calls     int
	helpers                 int // instructions that become calls of the pass's functions
	charges                 int // that the pass puts into straight code
	blocks, loops, branches int
	indirect, values        int // calls through tables; parameters and results of all calls
	size                    Size
}

func (m *foreign) parseCode(r *reader) {
	defined := m.functions[len(m.Imports):]
	if int(r.u32()) != len(defined) {
		r.fail("invalid: functions and bodies differ in number")
	}
	for i := 0; i < len(defined) && r.err == nil; i++ {
		size := int(r.u32())
		if r.take(size); r.err != nil {
			return
		}
		one := &reader{b: r.b[:r.pos], pos: r.pos - size}
		m.bodies = append(m.bodies, m.parseBody(one, len(m.types[defined[i]].params)))
		r.err = one.end()
	}
}

func (m *foreign) parseBody(r *reader, params int) (b body) {
	start, variables := r.pos, uint64(params)
	for range r.count("locals in one function", maxLocals) {
		variables += uint64(r.u32())
		r.valueType()
	}
	r.atMost(variables, "locals in one function", maxLocals)
	m.locals += variables
	r.atMost(m.locals, "locals", maxAllLocals)
	b.size = Size{Compiled: 512 + 8*int(variables), Interpreted: operationBytes * (32 + int(variables))}
	b.locals, b.code, b.variables = r.b[start:r.pos], r.b[r.pos:], int(variables)
	var in instruction
	var operands operandStack
	paths := pathLengths{open: []label{{}}}
	for depth := 1; depth > 0 && r.err == nil; b.instructions++ {
		m.instruction(r, &in)
		operands.follow(&in)
		b.size.add(sizeOf(&in))
		b.branches += len(in.labels)
		for _, label := range in.labels {
			if uint64(label) >= uint64(depth) {
				r.fail("invalid: a branch leaves its function")
				return b
			}
		}
		if paths.reach(&in) > 0 {
			b.charges++
			b.size.add(chargeSize)
		}
		paths.pass(&in)
		if in.op == opMemoryGrow || (in.op == opPrefixFC && in.index >= memoryInit) || (wrongRemainders && slices.Contains(remainders, in.op)) {
			b.helpers++
		}
		switch in.op {
		case opLoop:
			b.loops++
			fallthrough
		case opBlock, opIf:
			depth++
			b.blocks++
			r.atMost(uint64(depth), "nested blocks", maxTargets)
		case opEnd:
			depth--
		case opCallInd:
			b.indirect++
			fallthrough
		case opCall:
			b.calls++
			b.values += in.values
		case opRefFunc:
			if _, known := m.refGlobal[in.index]; !known {
				m.refGlobal[in.index], m.refs = uint32(len(m.refs)), append(m.refs, in.index)
				r.atMost(uint64(len(m.refs)), "functions in ref.func", maxGlobals)
			}
		case opTableSet:
			m.SingleUse = true
		case opPrefixFC:
			m.SingleUse = m.SingleUse || in.index == dataDrop || (in.index >= tableInit && in.index != tableSize)
		}
	}
	b.variables += operands.highest
	return b
}
