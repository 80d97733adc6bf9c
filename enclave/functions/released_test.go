package functions

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
)

// exportedFields returns the exported fields of a struct, in their order.
func exportedFields(t reflect.Type) []reflect.StructField {
	return slices.DeleteFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool { return !f.IsExported() })
}

// isTwinned reports whether a struct is one of this module, and so has a twin with other fields inside.
func isTwinned(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && t.PkgPath() != "time" && t.PkgPath() != "net/http"
}

// fillFields gives each exported field a value of its own. Only the Boolean with the number set becomes true, so that a swap shows.
func fillFields(v reflect.Value, next *int, set int) {
	*next++
	switch t := v.Type(); {
	case t == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(int64(*next), 0)))
	case isTwinned(t):
		for _, f := range exportedFields(t) {
			fillFields(v.FieldByIndex(f.Index), next, set)
		}
	case t.Kind() == reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		fillFields(v.Elem(), next, set)
	case t.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(t, 1, 1))
		fallthrough
	case t.Kind() == reflect.Array:
		fillFields(v.Index(0), next, set)
	case t.Kind() == reflect.Func:
		v.Set(reflect.MakeFunc(t, nil))
	case t.Kind() == reflect.Bool:
		v.SetBool(*next == set)
	case t.Kind() == reflect.String:
		v.SetString(fmt.Sprint(*next))
	case v.CanInt():
		v.SetInt(int64(*next))
	case v.CanUint():
		v.SetUint(uint64(*next))
	}
}

// describeFields lists the path, the tags and the value of each exported field.
func describeFields(path string, v reflect.Value) (lines []string) {
	switch t := v.Type(); {
	case isTwinned(t):
		for _, f := range exportedFields(t) {
			lines = append(lines, describeFields(fmt.Sprintf("%s.%s`%s`", path, f.Name, f.Tag), v.FieldByIndex(f.Index))...)
		}
		slices.Sort(lines)
		return lines
	case t.Kind() == reflect.Pointer && !v.IsNil():
		return describeFields(path, v.Elem())
	case t.Kind() == reflect.Slice && v.Len() == 1, t.Kind() == reflect.Array:
		return describeFields(path+"[0]", v.Index(0))
	case t.Kind() == reflect.Func:
		return []string{fmt.Sprint(path, " is nil: ", v.IsNil())}
	}
	return []string{fmt.Sprint(path, " ", v.Kind(), " ", v.Interface())}
}

// checkConversion fails if the result of a conversion differs from its argument in a field, a tag or a value.
func checkConversion[From, To any](t *testing.T, convert func(*From) To) (name string) {
	t.Helper()
	for set, fields := 0, 0; set <= fields; set++ {
		from := new(From)
		fields = 0
		fillFields(reflect.ValueOf(from).Elem(), &fields, set)
		if want, got := describeFields("", reflect.ValueOf(from)), describeFields("", reflect.ValueOf(convert(from))); !slices.Equal(want, got) {
			t.Errorf("%T has\n%q\nand its twin\n%q", from, want, got)
			break
		}
	}
	return reflect.TypeFor[From]().Name()
}

func byValue[From, To any](convert func(From) To) func(*From) To {
	return func(from *From) To { return convert(*from) }
}

// A field that package client gets must reach programs that use the released types.
func TestReleasedTypesEqualTheirTwins(t *testing.T) {
	t.Parallel()
	checked := []string{
		checkConversion(t, byValue(Settings.twin)), checkConversion(t, byValue(settingsOf)),
		checkConversion(t, (*Deployment).twin), checkConversion(t, byValue(deploymentOf)),
		checkConversion(t, (*Target).twin), checkConversion(t, byValue(targetOf)),
		checkConversion(t, (*CallError).twin), checkConversion(t, callErrorOf),
		checkConversion(t, (*Problem).twin), checkConversion(t, problemOf),
		checkConversion(t, (*Client).twin), checkConversion(t, clientOf),
		checkConversion(t, byValue(projectsOf)), checkConversion(t, byValue(logEntryOf)),
		checkConversion(t, func(r *client.Result) Result { return must(resultOf(*r, nil)) }),
		checkConversion(t, func(d *client.Deployed) Deployed { return must(deployedOf(*d, nil)) }),
		checkConversion(t, func(p *client.Project) Project { return Project{clientOf(p.Client)} }),
		checkConversion(t, func(o *client.CallOpener) CallOpener { return CallOpener{*o} }),
		checkConversion(t, func(o *client.DeployOpener) DeployOpener { return DeployOpener{*o} }),
	}
	for _, file := range []string{"released_types.go", "released_client.go"} {
		for node := range ast.Preorder(must(parser.ParseFile(token.NewFileSet(), file, nil, 0))) {
			if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.IsExported() && !slices.Contains(checked, spec.Name.Name) {
				if _, isStruct := spec.Type.(*ast.StructType); isStruct {
					t.Errorf("this test lacks %s", spec.Name)
				}
			}
		}
	}
}

// Programs find the released type and its twin in an error, and a bare error stays bare.
func TestReleasedErrors(t *testing.T) {
	t.Parallel()
	refusal, problem := &client.CallError{Code: client.CodeBusy}, &client.Problem{Code: client.CodeBusy}
	if _, ok := errorOf(refusal).(*CallError); !ok {
		t.Errorf("a refusal is a %T", errorOf(refusal))
	}
	if _, ok := errorOf(problem).(*Problem); !ok {
		t.Errorf("a problem is a %T", errorOf(problem))
	}
	for _, err := range []error{errorOf(refusal), errorOf(fmt.Errorf("in: %w", refusal))} {
		if !errors.As(err, new(*CallError)) || !errors.As(err, new(*client.CallError)) || errors.As(err, new(*Problem)) || !errors.Is(err, ErrBusy) {
			t.Errorf("the refusal is lost in %#v", err)
		}
	}
	for _, err := range []error{errorOf(problem), errorOf(fmt.Errorf("in: %w", problem))} {
		if !errors.As(err, new(*Problem)) || !errors.As(err, new(*client.Problem)) || errors.As(err, new(*CallError)) || !errors.Is(err, ErrBusy) {
			t.Errorf("the problem is lost in %#v", err)
		}
	}
}
