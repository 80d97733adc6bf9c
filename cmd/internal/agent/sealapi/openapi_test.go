package sealapi_test

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/gorilla/mux"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/sealapi"
)

//go:embed openapi.json
var openAPIFile []byte

// openAPI checks responses against openapi.json.
type openAPI struct {
	t        *testing.T
	compiler *jsonschema.Compiler
	paths    map[string]map[string]struct{ OperationID string }
	unseen   map[string]bool // the operations that have not succeeded yet
}

const openAPILocation = "urn:claviger:openapi"

func loadOpenAPI(t *testing.T) *openAPI {
	var parsed struct {
		Paths map[string]map[string]struct{ OperationID string }
	}
	must(t, json.Unmarshal(openAPIFile, &parsed))
	o := &openAPI{t: t, compiler: jsonschema.NewCompiler(), paths: parsed.Paths, unseen: map[string]bool{}}
	must(t, o.compiler.AddResource(openAPILocation, agenttest.Must(jsonschema.UnmarshalJSON(bytes.NewReader(openAPIFile)))(t)))
	for _, methods := range o.paths {
		for _, operation := range methods {
			o.unseen[operation.OperationID] = true
		}
	}
	return o
}

func (o *openAPI) checkResponse(response *http.Response, body []byte) {
	o.t.Helper()
	request := response.Request
	pointer := []string{"components", "responses", "Problem"}
	if response.StatusCode == http.StatusOK {
		path := o.findPath(request)
		method := strings.ToLower(request.Method)
		delete(o.unseen, o.paths[path][method].OperationID)
		pointer = []string{"paths", path, method, "responses", "200"}
	}
	mediaType := response.Header.Get("Content-Type")
	location := openAPILocation + "#"
	for _, step := range append(pointer, "content", mediaType, "schema") {
		location += "/" + strings.ReplaceAll(step, "/", "~1")
	}
	schema, err := o.compiler.Compile(location)
	if err != nil {
		o.t.Fatalf("openapi.json does not describe the response to %s %s: %v", request.Method, request.URL, err)
	}
	var value any = string(body)
	if strings.HasSuffix(mediaType, "json") {
		value = agenttest.Must(jsonschema.UnmarshalJSON(bytes.NewReader(body)))(o.t)
	}
	if err := schema.Validate(value); err != nil {
		o.t.Errorf("the response to %s %s does not match openapi.json: %v", request.Method, request.URL, err)
	}
}

func (o *openAPI) findPath(r *http.Request) string {
	for path := range o.paths {
		if mux.NewRouter().UseEncodedPath().Path(sealapi.Prefix+path[1:]).Match(r, &mux.RouteMatch{}) {
			return path
		}
	}
	return ""
}
