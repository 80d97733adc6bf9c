package meter

// Size is an estimate of the bytes that wazero uses for a module, with its compiler and with its interpreter. The
// length of the module is a poor guide, because one byte of WebAssembly can become a hundred.
type Size struct{ Compiled, Interpreted int }

func (s *Size) add(other Size) {
	s.Compiled += other.Compiled
	s.Interpreted += other.Interpreted
}

const (
	operationBytes = 64 // bytes of one operation in the interpreter
	mergeBytes     = 14 // bytes of the machine code that copies one value
	entryBytes     = 64 // bytes of a segment or an element
)

// chargeSize is the size of one fuel charge.
var chargeSize = Size{Compiled: 100, Interpreted: 10 * operationBytes}

// sizeOf returns the size of one instruction with its instrumentation. The figures were measured on amd64.
func sizeOf(in *instruction) Size {
	code := 5       // bytes of machine code
	operations := 1 // operations in the interpreter
	switch op := in.op; {
	case op == opLoop:
		code = 100
		operations = 16
	case op == opBlock, op == opIf, op == opElse:
		operations = 3
	case op == opBrIf:
		code = 40
	case op == opReturn:
		code = 40
		operations = 6
	case op == opCall, op == opMemoryGrow:
		code = 24 + 9*in.values
		operations = 2
	case op == opCallInd:
		code = 240 + 9*in.values
		operations = 2
	case op == opPrefixFC, op == opTableGet, op == opTableSet:
		code = 240
		operations = 3
	case isLoadOrStore(op):
		code = 64
	case op >= 0x6d && op <= 0x70, op >= 0x7f && op <= 0x82: // integer divisions and remainders
		code = 120
	case op >= 0xa8 && op <= 0xbb && op != 0xac && op != opI64ExtendI32U: // conversions, except the two that extend an i32
		code = 128
	}
	return Size{
		Compiled:    code + 20*len(in.labels),
		Interpreted: operationBytes * (operations + len(in.labels)),
	}
}

// estimateSizes sets m.Size, m.Compiling and m.InstanceBytes. It requires that m.Wasm already holds the output.
func (m *parsedModule) estimateSizes() {
	base := len(m.Wasm) + entryBytes*m.entries
	m.Size = Size{Compiled: base, Interpreted: base}
	// wazero reuses its working memory from one function to the next, so only the largest function counts.
	var largest Size
	// The machine code that copies values where control flow merges is estimated by an upper bound. Ordinary code needs far
	// less, so the bound counts only in m.Compiling, and not in m.Size.
	var copies int
	for _, b := range m.bodies {
		m.Size.add(b.size)
		_, bytes := m.compileCost(b)
		largest.Compiled = max(largest.Compiled, int(bytes))
		largest.Interpreted = max(largest.Interpreted, 3*b.size.Interpreted)
		copies += mergeBytes * int(m.maxMerges(b))
	}
	m.Compiling = Size{
		// When the compiler finishes, it briefly holds a second copy of all machine code.
		Compiled:    copies + max(largest.Compiled, m.Size.Compiled+copies),
		Interpreted: largest.Interpreted + len(m.Wasm),
	}
	m.InstanceBytes = 8*m.tableSlots + entryBytes/2*(m.entries+len(m.functions))
}
