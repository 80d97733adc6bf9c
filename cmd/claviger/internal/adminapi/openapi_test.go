package adminapi

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/gorilla/mux"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// spec is openapi.json, made strict: a field that it does not list is an error.
var spec = closeObjects(parseJSON(string(openAPI)))

// succeeded holds the ids of the operations whose successful response has been checked.
var succeeded sync.Map

var compiledSchemas = sync.OnceValue(func() map[string]*jsonschema.Schema {
	const location = "urn:claviger:openapi"
	compiler := jsonschema.NewCompiler()
	compiler.AssertFormat()
	panicOnError(compiler.AddResource(location, spec))
	schemas := map[string]*jsonschema.Schema{}
	for name := range objectAt(spec, "components", "schemas") {
		ref := "#/components/schemas/" + name
		schemas[ref] = compiler.MustCompile(location + ref)
	}
	return schemas
})

func parseJSON(text string) any { return must(jsonschema.UnmarshalJSON(strings.NewReader(text))) }

func closeObjects(v any) any {
	o, _ := v.(object)
	for _, member := range o {
		closeObjects(member)
	}
	if o["properties"] != nil {
		o["additionalProperties"] = false
	}
	return v
}

// valueAt returns nil if the path leads nowhere.
func valueAt(v any, path ...string) any {
	for _, step := range path {
		list, _ := v.([]any)
		if i, err := strconv.Atoi(step); err == nil && i < len(list) {
			v = list[i]
			continue
		}
		o, _ := v.(object)
		v = o[step]
	}
	return v
}

func objectAt(v any, path ...string) object {
	o, _ := valueAt(v, path...).(object)
	return o
}

// validateAgainstSchema checks a value against the schema of a media type object.
func validateAgainstSchema(media object, value any) error {
	ref, _ := valueAt(media, "schema", "$ref").(string)
	if ref == "" {
		return fmt.Errorf("openapi.json has no schema in %v", media)
	}
	return compiledSchemas()[ref].Validate(value)
}

func checkAgainstOpenAPI(t *testing.T, r *http.Request, w *httptest.ResponseRecorder) {
	t.Helper()
	body := parseJSON(w.Body.String())
	content := objectAt(spec, "components", "responses", "Problem", "content")
	if w.Code == http.StatusOK {
		operation := operationOf(r)
		succeeded.Store(operation["operationId"], true)
		if r.URL.Path == openAPIPath {
			return
		}
		content = objectAt(operation, "responses", "200", "content")
	} else if status := fmt.Sprint(valueAt(body, "status")); status != strconv.Itoa(w.Code) {
		t.Errorf("%s %s: the HTTP status is %d, but the body says %s", r.Method, r.URL, w.Code, status)
	}
	if err := validateAgainstSchema(objectAt(content, w.Header().Get("Content-Type")), body); err != nil {
		t.Errorf("%s %s: the response does not match openapi.json: %v\n%s", r.Method, r.URL, err, w.Body)
	}
}

func operationOf(r *http.Request) object {
	for path, item := range objectAt(spec, "paths") {
		if mux.NewRouter().Path(path).Match(r, &mux.RouteMatch{}) {
			return objectAt(item, strings.ToLower(r.Method))
		}
	}
	return nil
}

// listOperations returns the operations of openapi.json by their method and path.
func listOperations() map[string]object {
	all := map[string]object{}
	for path, item := range objectAt(spec, "paths") {
		for method, operation := range objectAt(item) {
			all[strings.ToUpper(method)+" "+path] = objectAt(operation)
		}
	}
	return all
}

func TestOpenAPIHasEveryRouteWithValidExamples(t *testing.T) {
	all := listOperations()
	if len(all) != len(routes)+1 {
		t.Errorf("openapi.json has %d operations, want %d routes and itself", len(all), len(routes))
	}
	for _, rt := range routes {
		name := rt.method + " " + rt.path
		success := objectAt(all[name], "responses", "200", "content", "application/json")
		if err := validateAgainstSchema(success, success["example"]); err != nil {
			t.Errorf("%s: the response's example: %v", name, err)
		}
		body := objectAt(all[name], "requestBody", "content", "application/json")
		examples := objectAt(body, "examples")
		if rt.body != (len(examples) > 0) {
			t.Errorf("%s has %d examples of a body; takes a body: %t", name, len(examples), rt.body)
		}
		for title, example := range examples {
			if err := validateAgainstSchema(body, valueAt(example, "value")); err != nil {
				t.Errorf("%s: the example %s: %v", name, title, err)
			}
		}
	}
	failure := objectAt(spec, "components", "responses", "Problem", "content", httpserver.ProblemType)
	if err := validateAgainstSchema(failure, failure["example"]); err != nil {
		t.Errorf("the example of an error: %v", err)
	}
}

// A generated client drops the fields that it does not know. If it sends such a document back, the policy allows more.
func TestOpenAPIHasEveryField(t *testing.T) {
	for name, value := range map[string]any{
		"Status": statusReply{}, "Team": teamReply{}, "PolicyList": policyListReply{}, "Policy": policyReply{},
		"PlanRequest": planRequest{}, "Statement": statementReply{}, "Rejection": rejectionReply{},
		"SecretList": secretListReply{}, "SecretRequest": secretRequest{}, "StoredSecret": storedSecretReply{},
		"SecretDeletion": secretTarget{},
		"AuditPage":      auditReply{}, "AttestRequest": api.AttestRequest{}, "Attestation": attestReply{}, "Problem": problem{},
	} {
		compareFields(t, name, reflect.TypeOf(value), objectAt(spec, "components", "schemas", name))
	}
}

func compareFields(t *testing.T, path string, goType reflect.Type, schema object) {
	if ref, isRef := schema["$ref"].(string); isRef {
		schema = objectAt(spec, strings.Split(ref, "/")[1:]...)
	}
	switch {
	case goType.Implements(reflect.TypeFor[encoding.TextMarshaler]()), goType == reflect.TypeFor[json.RawMessage]():
	case goType.Kind() == reflect.Pointer:
		compareFields(t, path, goType.Elem(), schema)
	case goType.Kind() == reflect.Slice:
		compareFields(t, path, goType.Elem(), objectAt(schema, "items"))
	case goType.Kind() == reflect.Struct:
		neverSet := []string{"Policy.versions.used", "Policy.versions.holders", "SecretList.secrets.index"}
		var want []string
		for _, field := range reflect.VisibleFields(goType) {
			tag, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			name := cmp.Or(tag, field.Name)
			if field.Anonymous || !field.IsExported() || name == "-" || slices.Contains(neverSet, path+"."+name) {
				continue
			}
			want = append(want, name)
			compareFields(t, path+"."+name, field.Type, objectAt(schema, "properties", name))
		}
		slices.Sort(want)
		if got := slices.Sorted(maps.Keys(objectAt(schema, "properties"))); !slices.Equal(got, want) {
			t.Errorf("openapi.json gives %s the fields %v, want %v", path, got, want)
		}
	}
}

func TestReferenceListsEveryCode(t *testing.T) {
	page := must(os.ReadFile("../../../../docs/reference/admin-api.md"))
	for code, status := range statusOfCode {
		row := fmt.Sprintf("(?m)^\\|[^|]*`%s`[^|]*\\| %d \\|", code, status)
		if !regexp.MustCompile(row).Match(page) {
			t.Errorf("the reference has no row for %s with the status %d", code, status)
		}
	}
}
