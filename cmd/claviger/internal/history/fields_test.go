package history

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/kds/govern"
)

// documentField is one settable value in a document, such as Allow.SGX.MinSVN.
type documentField struct {
	path  string
	value reflect.Value
}

// populateFields gives every pointer, list and map below v one element, and returns all the values at the leaves.
func populateFields(t *testing.T, path string, v reflect.Value) []documentField {
	switch v.Kind() {
	case reflect.Struct:
		var fields []documentField
		for i := range v.NumField() {
			name := strings.TrimPrefix(path+"."+v.Type().Field(i).Name, ".")
			fields = append(fields, populateFields(t, name, v.Field(i))...)
		}
		return fields
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return populateFields(t, path, v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		return populateFields(t, path, v.Index(0))
	case reflect.Bool: // it stays false, so that changeValue can set it
	default:
		changeValue(t, path, v)
	}
	return []documentField{{path, v}}
}

// changeValue gives v a value that it has not had before.
func changeValue(t *testing.T, path string, v reflect.Value) {
	switch {
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString(v.String() + "a")
	case v.CanUint():
		v.SetUint(v.Uint() + 1)
	case v.CanInt():
		v.SetInt(v.Int() + 1)
	case v.Kind() == reflect.Map:
		key := reflect.New(v.Type().Key()).Elem()
		for range v.Len() + 1 {
			changeValue(t, path, key)
		}
		element := reflect.New(v.Type().Elem()).Elem()
		populateFields(t, path, element)
		if v.IsNil() {
			v.Set(reflect.MakeMap(v.Type()))
		}
		v.SetMapIndex(key, element)
	default:
		t.Fatalf("%s has the type %s, which changeValue cannot change yet", path, v.Type())
	}
}

// fullDocument returns a document that uses every field. It is not valid, which the functions under test do not require.
func fullDocument(t *testing.T) (*govern.Document, []documentField) {
	d := new(govern.Document)
	return d, populateFields(t, "", reflect.ValueOf(d).Elem())
}

// withBuild returns a copy of d that also allows a build.
func withBuild(d *govern.Document, build govern.Alternative) *govern.Document {
	wider := *d
	wider.Allow = append(slices.Clone(d.Allow), build)
	return &wider
}

// TestRepairKeepsEveryDocumentField fails for a field of govern.Document, at any depth, that SameDocument or mergeChange forgets.
// A repair would otherwise silently drop a lost change of that field.
func TestRepairKeepsEveryDocumentField(t *testing.T) {
	original, fields := fullDocument(t)
	if !slices.ContainsFunc(fields, func(f documentField) bool { return f.path == "Allow.SGX.MinSVN" }) {
		t.Fatalf("the %d fields that were found do not include those of an alternative", len(fields))
	}
	// The other side of each merge is an unrelated change, which allows one more build.
	otherBuild := documentAllowing("b").Allow[0]
	unrelated := withBuild(original, otherBuild)

	for i, field := range fields {
		t.Run(field.path, func(t *testing.T) {
			changed, changedFields := fullDocument(t)
			changeValue(t, field.path, changedFields[i].value)
			if field.path == "Policy" {
				// The name needs no merge, as long as no change can alter it.
				if _, err := changed.Follow(original, nil); !errors.Is(err, govern.ErrName) {
					t.Fatalf("a change of the name gives %v, want %v", err, govern.ErrName)
				}
				return
			}

			if access.SameDocument(original, changed) || access.SameDocument(changed, original) {
				t.Error("SameDocument does not see a change of this field")
			}
			for when, merged := range map[string]*govern.Document{
				"lost":                  mergeChange(changed, original, unrelated),
				"signed after the loss": mergeChange(unrelated, original, changed),
			} {
				got := *merged
				got.Allow = slices.DeleteFunc(slices.Clone(got.Allow), func(a govern.Alternative) bool { return reflect.DeepEqual(a, otherBuild) })
				if len(got.Allow) == len(merged.Allow) {
					t.Errorf("mergeChange drops the unrelated change if the change of this field was %s", when)
				}
				if !reflect.DeepEqual(&got, changed) {
					t.Errorf("mergeChange does not keep a change of this field that was %s", when)
				}
			}
		})
	}
}
