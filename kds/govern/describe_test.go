package govern_test

import (
	"errors"
	"reflect"
	"slices"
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

// Approvers sign what Differences shows them, and 'claviger repair' compares documents by that text. Differences lists the
// fields by hand, so this test fails for a new field of Document or Alternative that it does not describe.
func TestDifferencesShowEveryField(t *testing.T) {
	t.Parallel()
	original := documentWithAllFields(t)
	changed := documentWithAllFields(t)
	tested := 0
	changeEachField(t, "Document", reflect.ValueOf(changed).Elem(), func(path string) {
		tested++
		if path == "Document.Policy" { // the name is not described, because it cannot change
			if _, err := changed.Follow(original, nil); !errors.Is(err, govern.ErrName) {
				t.Errorf("a change of the name: got %v, want %v", err, govern.ErrName)
			}
			return
		}
		if slices.Equal(govern.Differences(original, changed), govern.Differences(original, original)) {
			t.Errorf("approvers do not see a change of %s", path)
		}
		// The check above passes for any changed alternative, even if the old and the new one read alike.
		if slices.Equal(govern.Differences(nil, changed), govern.Differences(nil, original)) {
			t.Errorf("approvers do not see the value of %s", path)
		}
	})
	if tested == 0 {
		t.Error("no field was tested")
	}
}

// documentWithAllFields returns a document with one alternative, which has the fields of all platforms at once. Such a
// document is invalid, but it can be described.
func documentWithAllFields(t *testing.T) *govern.Document {
	d := new(govern.Document)
	setAllFields(t, reflect.ValueOf(d).Elem())

	// These fields start unset, and changeEachField sets them.
	d.Allow[0].SGX.Enclave = "" // it excludes the other fields of SGX
	d.Freshness = ""            // it has only one other value
	d.Frozen = false            // it forbids any change
	return d
}

// setAllFields sets v and everything below it to values other than zero. Lists and maps get one element.
func setAllFields(t *testing.T, v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			setAllFields(t, v.Field(i))
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		setAllFields(t, v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		setAllFields(t, v.Index(0))
	case reflect.Map:
		key := reflect.New(v.Type().Key()).Elem()
		value := reflect.New(v.Type().Elem()).Elem()
		setAllFields(t, key)
		setAllFields(t, value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	default:
		changeScalar(t, v)
	}
}

// changeEachField makes one change at a time to v or to a value below it, calls check, and undoes the change. It changes each
// scalar, and removes each pointer, list and map.
func changeEachField(t *testing.T, path string, v reflect.Value, check func(path string)) {
	saved := reflect.New(v.Type()).Elem()
	saved.Set(v)
	defer v.Set(saved)

	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			changeEachField(t, path+"."+v.Type().Field(i).Name, v.Field(i), check)
		}
		return
	case reflect.Pointer:
		changeEachField(t, path, v.Elem(), check)
		v.SetZero()
	case reflect.Slice:
		changeEachField(t, path+"[0]", v.Index(0), check)
		v.SetZero()
	case reflect.Map:
		// The elements of a map cannot be changed in place, so change a copy and store that.
		key := v.MapKeys()[0]
		value := reflect.New(v.Type().Elem()).Elem()
		value.Set(v.MapIndex(key))
		changeEachField(t, path+"[key]", value, func(path string) {
			v.SetMapIndex(key, value)
			check(path)
		})
		v.SetMapIndex(key, value)
		v.SetZero()
	default:
		changeScalar(t, v)
	}
	check(path)
}

// changeScalar gives a string, a boolean or an integer another value.
func changeScalar(t *testing.T, v reflect.Value) {
	switch {
	case v.Kind() == reflect.String:
		v.SetString(v.String() + "a")
	case v.Kind() == reflect.Bool:
		v.SetBool(!v.Bool())
	case v.CanInt():
		v.SetInt(v.Int() + 1)
	case v.CanUint():
		v.SetUint(v.Uint() + 1)
	default:
		t.Fatalf("this test cannot change a value of type %s yet", v.Type())
	}
}
