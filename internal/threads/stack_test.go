package threads

import (
	"runtime/debug"
	"testing"
	"unsafe"
)

// The compiler does not optimize GrowStack's unused frame away, so later calls fit without moving the stack.
func TestGrowStack(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // it would move the stack
	moves := func(prepare func()) bool {
		moved := make(chan bool)
		go func() {
			var here byte
			prepare()
			before := uintptr(unsafe.Pointer(&here))
			reserveFrame[[48 << 10]byte](true)
			moved <- before != uintptr(unsafe.Pointer(&here))
		}()
		return <-moved
	}
	if without, with := moves(func() {}), moves(GrowStack[[56 << 10]byte]); !without || with {
		t.Errorf("the stack moved: %t without GrowStack, %t with it", without, with)
	}
}
