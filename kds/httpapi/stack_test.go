package httpapi

import (
	"net/http"
	"net/http/httptest"
	"runtime/debug"
	"testing"
	"unsafe"
)

// TestGrownStackIsAvailableToTheRequest: the space that the stack is grown by is free for the request.
func TestGrownStackIsAvailableToTheRequest(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // it would move the stack
	h := &handler{revision: 1}
	var inside uintptr
	serve := h.negotiateRevision(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		var here byte
		inside = uintptr(unsafe.Pointer(&here))
	}))
	var used uintptr
	for range 2 { // the first call moves the stack
		var here byte
		serve.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
		used = uintptr(unsafe.Pointer(&here)) - inside
	}
	if used == 0 || used > stackSize/2 {
		t.Errorf("%d bytes of the stack are in use above the handler, want 1 to %d", used, stackSize/2)
	}
}
