// Package revision lets programs of different versions exchange messages whose types gain fields over time.
//
// An API has a revision number, which increases whenever its messages gain a field or an enumeration value. Each side tells
// the other the highest revision that it understands. A field that was added after revision 1 has a "since" tag:
//
//	type Request struct {
//		Name   string `json:"name"`                              // every reader understands it
//		Policy string `json:"policy,omitempty" since:"3"`        // an older reader refuses the request
//		Trace  string `json:"trace,omitempty" since:"3,hint"`    // omitted from a request to an older reader
//		Limit  uint64 `json:"limit,omitempty" since:"4,signed"`  // covered by the signature of a reply
//	}
//
// The zero value of such a field must have no meaning, and encoders must omit it. [For] can therefore convert a value for an
// older reader by zeroing the newer fields, at any depth and for every encoding.
//
// A server passes its replies through [For], so a client never receives a field that it does not know. A signature covers a
// whole value, so [For] refuses to remove a signed field: the signer must build the value for the reader's revision from the
// start. For a request, call [Of] first, to learn which readers may receive it at all.
//
// An enumeration value reports its own revision; see [Value].
package revision

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
)

// Value is implemented by enumerations that gain values in later revisions.
type Value interface {
	Since() uint64 // the revision that introduced it
}

// ErrLater reports that a reader is too old for a value, and that the newer parts cannot be omitted.
var ErrLater = errors.New("the reader's API revision is too old for this message")

// Header is the HTTP header in which each side states its revision, as a decimal number. A missing header means revision 1.
const Header = "Claviger-Revision"

// ErrHeader reports that a header does not contain a valid revision.
var ErrHeader = errors.New("a revision must be a single positive decimal number")

// Parse returns the revision that the values of a header state. It returns 1 if there are no values.
func Parse(values []string) (uint64, error) {
	if len(values) == 0 {
		return 1, nil
	}
	n, err := strconv.ParseUint(values[0], 10, 32)
	// Formatting the number again rejects other spellings of it, such as leading zeros.
	if err != nil || n == 0 || len(values) > 1 || strconv.FormatUint(n, 10) != values[0] {
		return 0, ErrHeader
	}
	return n, nil
}

// Tag is the parsed "since" tag of a field.
type Tag struct {
	Since  uint64 // the revision that introduced the field; 1 if there is no tag
	Hint   bool   // the field may be omitted from a request
	Signed bool   // the field must not be removed from a reply
}

// TagOf parses the tag of a field. If the revision is malformed, the field counts as too new for every reader.
func TagOf(f reflect.StructField) Tag {
	text, tagged := f.Tag.Lookup("since")
	if !tagged {
		return Tag{Since: 1}
	}
	number, option, _ := strings.Cut(text, ",")
	since, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		since = math.MaxUint64
	}
	return Tag{Since: since, Hint: option == "hint", Signed: option == "signed"}
}

// Of returns two revisions for a request. needs is the lowest revision that understands all of the request except perhaps its
// hints. uses is the lowest revision that understands the hints too.
func Of(request any) (needs, uses uint64) {
	req := requirement{needs: 1, uses: 1}
	req.addValue(reflect.ValueOf(request))
	return req.needs, req.uses
}

// requirement accumulates the results of Of.
type requirement struct{ needs, uses uint64 }

func (req *requirement) addValue(v reflect.Value) {
	switch v.Kind() {
	case reflect.Invalid:
		return
	case reflect.Pointer, reflect.Interface:
		req.addValue(v.Elem())
		return
	case reflect.Slice, reflect.Array:
		for i := range elementsToVisit(v) {
			req.addValue(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			req.addField(v.Type().Field(i), v.Field(i))
		}
	}
	if e, ok := v.Interface().(Value); ok {
		req.needs = max(req.needs, e.Since())
		req.uses = max(req.uses, e.Since())
	}
}

func (req *requirement) addField(f reflect.StructField, v reflect.Value) {
	if !f.IsExported() || isOmitted(v) {
		return
	}
	tag := TagOf(f)
	req.uses = max(req.uses, tag.Since)
	if !tag.Hint {
		req.needs = max(req.needs, tag.Since)
	}
	// A newer part inside a hint raises needs too, because dropping that part alone would change the meaning of the hint.
	req.addValue(v)
}

// elementsToVisit returns the length of a slice or array. It returns 0 if the elements are bytes, which have no revision.
func elementsToVisit(v reflect.Value) int {
	if v.Type().Elem().Kind() == reflect.Uint8 {
		return 0
	}
	return v.Len()
}

// isOmitted reports whether an encoder omits a field with this value.
func isOmitted(v reflect.Value) bool {
	return v.IsZero() || (v.Kind() == reflect.Slice && v.Len() == 0)
}

// For returns a copy of v without the fields that are too new for a reader of the given revision. It never modifies v, and
// returns v itself if its type has no such fields.
func For[T any](v T, reader uint64) (T, error) {
	if Knows(reader, v) {
		return v, nil
	}
	if err := downgrade(reflect.ValueOf(&v).Elem(), reader); err != nil {
		var none T
		return none, err
	}
	return v, nil
}

// downgrade zeroes the fields in v that are too new for the reader. It copies the targets of pointers, interfaces and slices
// before it modifies them, because they are shared with the caller's value.
func downgrade(v reflect.Value, reader uint64) error {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			return nil
		}
		clone := reflect.New(v.Elem().Type())
		clone.Elem().Set(v.Elem())
		err := downgrade(clone.Elem(), reader)
		if v.Kind() == reflect.Interface {
			clone = clone.Elem() // clone is a pointer to the copy, but the interface must hold the copy itself
		}
		v.Set(clone)
		return err
	case reflect.Slice:
		if n := elementsToVisit(v); n > 0 {
			clone := reflect.MakeSlice(v.Type(), n, n)
			reflect.Copy(clone, v)
			v.Set(clone)
		}
		fallthrough
	case reflect.Array:
		for i := range elementsToVisit(v) {
			if err := downgrade(v.Index(i), reader); err != nil {
				return err
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if err := downgradeField(v.Type().Field(i), v.Field(i), reader); err != nil {
				return err
			}
		}
	}
	if e, ok := v.Interface().(Value); ok && e.Since() > reader {
		return fmt.Errorf("%w: %v requires revision %d, but the reader has %d", ErrLater, e, e.Since(), reader)
	}
	return nil
}

func downgradeField(f reflect.StructField, v reflect.Value, reader uint64) error {
	if !f.IsExported() || isOmitted(v) {
		return nil
	}
	tag := TagOf(f)
	switch {
	case tag.Since <= reader:
		return downgrade(v, reader)
	case tag.Signed:
		return fmt.Errorf("%w: %s requires revision %d and is signed, but the reader has %d", ErrLater, f.Name, tag.Since, reader)
	}
	v.SetZero()
	return nil
}
