// Package revision lets messages grow between programs of different age.
//
// An interface has a revision, a number that rises when its messages get a field or a value that they did not have. Each side
// tells the other the highest that it understands. A field that came later than revision 1 says so in a tag:
//
//	type Request struct {
//		Name   string `json:"name"`                              // understood by everybody
//		Policy string `json:"policy,omitempty" since:"3"`        // refused by who does not know it
//		Trace  string `json:"trace,omitempty" since:"3,hint"`    // left out of a request to who does not know it
//		Limit  uint64 `json:"limit,omitempty" since:"4,signed"`  // in a reply whose signature covers it
//	}
//
// Such a field has no meaning while it is zero, and its encoding leaves it out then. So [For] can make a value that an older
// reader understands, at any depth, in every encoding. It does so for replies: what the reader does not know, it does not
// get. A signature is over a whole value, so [For] refuses to take a signed field away: whoever signs makes a value for its
// reader in the first place. For requests [Of] comes first: it says which readers may get one at all.
//
// A value of an enumeration says by itself when it came; see [Value].
package revision

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
)

// Value is a value of an enumeration that grows.
type Value interface {
	Since() uint64 // the revision that introduced it
}

// ErrLater says that a reader is too old for a value, and that nothing can be left out for it.
var ErrLater = errors.New("the reader's API revision is too old for this message")

// Header is the HTTP header in which each side says its revision, in decimal digits. One without it speaks revision 1.
const Header = "Claviger-Revision"

// ErrHeader says that a header names no revision.
var ErrHeader = errors.New("a revision must be a single positive decimal number")

// Parse reads the values of a header that names a revision.
func Parse(values []string) (uint64, error) {
	if len(values) == 0 {
		return 1, nil
	}
	n, err := strconv.ParseUint(values[0], 10, 32)
	if err != nil || n == 0 || len(values) > 1 || strconv.FormatUint(n, 10) != values[0] {
		return 0, ErrHeader
	}
	return n, nil
}

// Tag is what the tag of a field says.
type Tag struct {
	Since  uint64 // 1 where there is no tag
	Hint   bool   // a request may go without it
	Signed bool   // a reply may not
}

// TagOf reads the tag of a field. What it cannot read is later than every reader.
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

// Of returns the revisions of a request: needs is the lowest that understands all which has to be understood, and uses the
// lowest that understands everything in it.
func Of(request any) (needs, uses uint64) {
	s := span{1, 1}
	s.read(reflect.ValueOf(request))
	return s.needs, s.uses
}

type span struct{ needs, uses uint64 }

func (s *span) read(v reflect.Value) {
	switch v.Kind() {
	case reflect.Invalid:
		return
	case reflect.Pointer, reflect.Interface:
		s.read(v.Elem())
		return
	case reflect.Slice, reflect.Array:
		for i := range parts(v) {
			s.read(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			s.field(v.Type().Field(i), v.Field(i))
		}
	}
	if e, ok := v.Interface().(Value); ok {
		s.needs, s.uses = max(s.needs, e.Since()), max(s.uses, e.Since())
	}
}

func (s *span) field(f reflect.StructField, v reflect.Value) {
	if !f.IsExported() || absent(v) {
		return
	}
	tag := TagOf(f)
	s.uses = max(s.uses, tag.Since)
	if !tag.Hint {
		s.needs = max(s.needs, tag.Since)
	}
	s.read(v) // also in a hint: what is later in it has to be understood, or the hint would say something else
}

// parts is the number of elements that may have anything later in them: bytes do not.
func parts(v reflect.Value) int {
	if v.Type().Elem().Kind() == reflect.Uint8 {
		return 0
	}
	return v.Len()
}

// absent reports whether an encoder leaves a field out.
func absent(v reflect.Value) bool {
	return v.IsZero() || (v.Kind() == reflect.Slice && v.Len() == 0)
}

// For returns v as a reader of that revision understands it. v itself stays as it is, and is returned where its type has nothing later.
func For[T any](v T, reader uint64) (T, error) {
	if Knows(reader, v) {
		return v, nil
	}
	if err := cut(reflect.ValueOf(&v).Elem(), reader); err != nil {
		var none T
		return none, err
	}
	return v, nil
}

// cut changes a variable. What the variable shares with others it copies first.
func cut(v reflect.Value, reader uint64) error {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			return nil
		}
		own := reflect.New(v.Elem().Type())
		own.Elem().Set(v.Elem())
		err := cut(own.Elem(), reader)
		if v.Kind() == reflect.Interface {
			own = own.Elem()
		}
		v.Set(own)
		return err
	case reflect.Slice:
		if n := parts(v); n > 0 {
			own := reflect.MakeSlice(v.Type(), n, n)
			reflect.Copy(own, v)
			v.Set(own)
		}
		fallthrough
	case reflect.Array:
		for i := range parts(v) {
			if err := cut(v.Index(i), reader); err != nil {
				return err
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if err := cutField(v.Type().Field(i), v.Field(i), reader); err != nil {
				return err
			}
		}
	}
	if e, ok := v.Interface().(Value); ok && e.Since() > reader {
		return fmt.Errorf("%w: %v requires revision %d, but the reader has %d", ErrLater, e, e.Since(), reader)
	}
	return nil
}

func cutField(f reflect.StructField, v reflect.Value, reader uint64) error {
	if !f.IsExported() || absent(v) {
		return nil
	}
	tag := TagOf(f)
	switch {
	case tag.Since <= reader:
		return cut(v, reader)
	case tag.Signed:
		return fmt.Errorf("%w: %s requires revision %d and is signed, but the reader has %d", ErrLater, f.Name, tag.Since, reader)
	}
	v.SetZero()
	return nil
}
