// Package statefile reads and writes small JSON files that different versions of Claviger share. An older program may read, and even
// rewrite, a file that a newer one has written.
//
// Such a file has a format version in its top-level field "version". It is the lowest version that a program must support to handle the
// file correctly. If the field is absent, the version is 1, the format of the first software release. The rules are:
//
//   - A field that older programs may safely ignore is added without a new version. [Read] ignores unknown fields. A program that
//     rewrites a file must preserve them; see [Rest].
//   - A field that must be understood raises the version, but only of the files that contain it. Older programs refuse those files with
//     [ErrLater], which tells the user to update.
//   - Programs of the first software release follow neither rule. They refuse every unknown field, including "version". So a newer field,
//     or a version, is written only if the file needs to express something that the original fields cannot.
//
// At every depth, field names consist of a-z, 0-9 and '_'.
package statefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/textfile"
)

// maxDepth limits the nesting of JSON values in a file.
const maxDepth = 32

// ErrLater means that a file needs a newer program.
var ErrLater = errors.New("a later version of Claviger wrote this file in a format that this version does not support: update this program")

// Read decodes the content of a file into v, which must be a pointer to a struct. It returns ErrLater if the file's format version is above
// maxVersion.
func Read(raw []byte, maxVersion uint64, v any) error {
	text, err := textfile.Text(raw)
	if err != nil {
		return err
	}
	head := struct {
		Version *uint64 `json:"version"`
	}{}
	if err := strictjson.DecodeOpen(text, maxDepth, &head); err != nil {
		return err
	}
	switch n := head.Version; {
	case n != nil && *n == 0:
		return fmt.Errorf("%w: versions start at 1", strictjson.ErrForm)
	case n != nil && *n > maxVersion:
		return fmt.Errorf("%w (format version %d; this program supports %d)", ErrLater, *n, maxVersion)
	}
	return strictjson.DecodeOpen(text, maxDepth, v)
}

// Rest holds the fields of a JSON object that this program does not know. A type that is read and written back preserves them in an
// unexported field:
//
//	func (t *thing) UnmarshalJSON(raw []byte) (err error) {
//		type known thing
//		t.rest, err = statefile.Split(raw, (*known)(t))
//		return err
//	}
//
//	func (t thing) MarshalJSON() ([]byte, error) {
//		type known thing
//		return t.rest.Join(known(t))
//	}
type Rest map[string]json.RawMessage

// Split decodes a JSON object into v, which must be a pointer to a struct. It returns the fields that v does not have.
func Split(object []byte, v any) (Rest, error) {
	if err := json.Unmarshal(object, v); err != nil {
		return nil, err
	}
	var rest Rest
	if err := json.Unmarshal(object, &rest); err != nil {
		return nil, err
	}
	for f := range reflect.TypeOf(v).Elem().Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		delete(rest, name)
	}
	return rest, nil
}

// Join encodes the struct v as a JSON object, and appends the fields of r to it.
func (r Rest) Join(v any) ([]byte, error) {
	own, err := json.Marshal(v)
	if err != nil || len(r) == 0 {
		return own, err
	}
	rest, err := json.Marshal(r)
	if err != nil || len(own) == len("{}") { // v has no fields, so the result is only rest
		return rest, err
	}
	// Replace the closing brace of own, and the opening brace of rest, with a comma.
	return slices.Concat(own[:len(own)-1], []byte(","), rest[1:]), nil
}
