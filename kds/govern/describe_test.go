package govern_test

import (
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

func TestAlternativeTextNamesTheServiceTDField(t *testing.T) {
	t.Parallel()
	a := govern.Alternative{TDX: &govern.TDX{MRTD: strings.Repeat("aa", 48), ServiceTD: strings.Repeat("bb", 48)}}
	if text := a.String(); strings.Contains(text, "SERVICEMRTD") {
		t.Errorf("approvers read a field name that does not exist: %s", text)
	}
}

// Approvers compare the description with the document, so both must use the same name for a measurement.
func TestAlternativeTextNamesTDXFieldsAsTheDocumentDoes(t *testing.T) {
	t.Parallel()
	tested := 0
	for _, field := range reflect.VisibleFields(reflect.TypeFor[govern.TDX]()) {
		if field.Type.Kind() != reflect.String {
			continue
		}
		tested++
		a := govern.Alternative{TDX: new(govern.TDX)}
		reflect.ValueOf(a.TDX).Elem().FieldByIndex(field.Index).SetString("aa")
		key, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		if got, want := a.String(), "TDs with "+strings.ToUpper(key)+" aa"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if tested == 0 {
		t.Error("no field was tested")
	}
}
