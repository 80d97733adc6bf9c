package threads

// GrowStack grows the goroutine's stack so that a value of type Space fits on it. Call it at the start of a goroutine, while there is little
// to copy. The runtime would otherwise double the stack several times, deep inside the goroutine's work. If the stack is already large
// enough, the call is almost free.
func GrowStack[Space any]() {
	const touchFrame = false
	reserveFrame[Space](touchFrame)
}

// reserveFrame has a stack frame of the size of Space. touchFrame is always false, so the frame is never touched. The parameter only keeps
// the compiler from removing the frame. If reserveFrame were inlined, the space would stay in use in its caller, and the stack would grow
// again.
//
//go:noinline
func reserveFrame[Space any](touchFrame bool) {
	if touchFrame {
		var space Space
		useSpace(&space)
	}
}

//go:noinline
func useSpace[Space any](*Space) {}
