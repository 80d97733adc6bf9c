package node

import (
	"reflect"
	"testing"

	"github.com/claviger/claviger/kds"
)

// Package httpapi finds the optional routes by the methods of the service. A method of the wrapper with an outdated signature
// would hide the embedded one and still compile, and a whole group of routes would answer "not_found".
func TestRecordingServiceKeepsEverySignature(t *testing.T) {
	t.Parallel()
	service := reflect.ValueOf(new(kds.Service))
	wrapper := reflect.ValueOf(recordingService{Service: new(kds.Service)})
	if service.NumMethod() == 0 {
		t.Fatal("the service has no methods")
	}
	for i := range service.NumMethod() {
		name := service.Type().Method(i).Name
		want := service.Method(i).Type()
		if got := wrapper.MethodByName(name).Type(); got != want {
			t.Errorf("%s is %v in the wrapper, and %v in the service, want %v", name, got, want, want)
		}
	}
}
