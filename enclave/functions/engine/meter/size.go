package meter

// Size estimates the bytes that wazero keeps of a module, with its compiler and with its interpreter. The length of the module says
// little about that: one byte can become a hundred.
type Size struct{ Compiled, Interpreted int }

func (s *Size) add(other Size) {
	s.Compiled += other.Compiled
	s.Interpreted += other.Interpreted
}

const (
	operationBytes = 64 // of one operation of the interpreter
	mergeBytes     = 14 // of machine code that copies one value
	entryBytes     = 64 // of a segment or an element
)

var chargeSize = Size{100, 10 * operationBytes}

// sizeOf returns the size of one instruction with its instrumentation. The figures were measured on amd64.
func sizeOf(in *instruction) Size {
	code, operations := 5, 1
	switch op := in.op; {
	case op == opLoop:
		code, operations = 100, 16
	case op == opBlock, op == opIf, op == opElse:
		operations = 3
	case op == opBrIf:
		code = 40
	case op == opReturn:
		code, operations = 40, 6
	case op == opCall, op == opMemoryGrow:
		code, operations = 24+9*in.values, 2
	case op == opCallInd:
		code, operations = 240+9*in.values, 2
	case op == opPrefixFC, op == opTableGet, op == opTableSet:
		code, operations = 240, 3
	case op >= 0x28 && op <= 0x3e: // loads and stores
		code = 64
	case op >= 0x6d && op <= 0x70, op >= 0x7f && op <= 0x82: // divisions
		code = 120
	case op >= 0xa8 && op <= 0xbb && op != 0xac && op != opI64ExtendI32U: // conversions of floats
		code = 128
	}
	return Size{code + 20*len(in.labels), operationBytes * (operations + len(in.labels))}
}

// estimateSizes needs the output.
func (m *foreign) estimateSizes() {
	both := len(m.Wasm) + entryBytes*m.entries
	m.Size = Size{both, both}
	var largest Size // wazero uses the memory of one function again for the next
	var copies int   // honest code has few of those that it could have, so Size leaves them out
	for _, b := range m.bodies {
		m.Size.add(b.size)
		_, bytes := m.cost(b)
		largest = Size{max(largest.Compiled, int(bytes)), max(largest.Interpreted, 3*b.size.Interpreted)}
		copies += mergeBytes * int(m.merges(b))
	}
	// At its end the compiler has all machine code twice.
	m.Compiling = Size{copies + max(largest.Compiled, m.Size.Compiled+copies), largest.Interpreted + len(m.Wasm)}
	m.InstanceBytes = 8*m.slots + entryBytes/2*(m.entries+len(m.functions))
}
