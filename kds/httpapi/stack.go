package httpapi

// stackSize is what a release uses of a stack, in bytes, with the encryption of its record and its answer.
const stackSize = 16 << 10

// growStack has the stack grown at once, while there is little on it to copy. HTTP/2 serves each request on a new goroutine, and the
// runtime would double a small stack again and again. It must return before the request is served: in its caller, the space would stay in
// use below the handler, whose stack would then grow once more.
//
//go:noinline
func growStack() byte {
	var space [stackSize]byte
	return first(&space)
}

//go:noinline
func first(space *[stackSize]byte) byte { return space[0] }
