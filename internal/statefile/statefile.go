// Package statefile reads and writes the small JSON files that programs of different age share: what one writes, an older one
// may read, and change.
//
// Such a file has a version, the member "version" of its object: the lowest that a program must know to do right by the file.
// Without one it is 1, the format of the first release. The rules:
//
//   - A member that may be missed is added without a new version. [Read] leaves out what its program does not know. A program
//     that writes a file again keeps it: see [Rest].
//   - A member that must be understood raises the version of the files that have it, and only of those. Older programs refuse
//     them with [ErrLater], which says to update.
//   - Programs of the first release know neither rule: they refuse any member that they do not know, "version" too. So a file
//     gets a later member, or a version, only when it says something that the old ones cannot.
//
// Members are called by a-z, 0-9 and '_', at every depth.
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

// depth bounds the nesting of a file.
const depth = 32

// ErrLater says that a file needs a later program.
var ErrLater = errors.New("a later version of Claviger wrote this file in a format that this version does not support: update this program")

// Read reads the content of a file, whose version may be up to the one that its reader knows, into v, a pointer to a struct.
func Read(raw []byte, knows uint64, v any) error {
	text, err := textfile.Text(raw)
	if err != nil {
		return err
	}
	head := struct {
		Version *uint64 `json:"version"`
	}{}
	if err := strictjson.DecodeOpen(text, depth, &head); err != nil {
		return err
	}
	switch n := head.Version; {
	case n != nil && *n == 0:
		return fmt.Errorf("%w: versions start at 1", strictjson.ErrForm)
	case n != nil && *n > knows:
		return fmt.Errorf("%w (format version %d; this program supports %d)", ErrLater, *n, knows)
	}
	return strictjson.DecodeOpen(text, depth, v)
}

// Rest is what an object of a file has beside the members that its program knows. A type that is written again keeps it in an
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

// Split decodes an object into v, a pointer to a struct, and returns the members that v does not have.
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

// Join encodes the struct v with the rest behind its own members.
func (r Rest) Join(v any) ([]byte, error) {
	own, err := json.Marshal(v)
	if err != nil || len(r) == 0 {
		return own, err
	}
	rest, err := json.Marshal(r)
	if err != nil || len(own) == len("{}") {
		return rest, err
	}
	return slices.Concat(own[:len(own)-1], []byte(","), rest[1:]), nil
}
