package fn

import (
	"bytes"
	_ "embed" // for the worker template
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/bundle"
)

// fnWorker holds the settings in project.yaml that make the project a worker, which handles HTTP requests. Releases
// without workers reject both keys. So a project from such a release is never mistaken for a worker, even if it exports
// an object with a fetch method.
type fnWorker struct {
	Worker *bool                 `yaml:"worker"` // the code exports { fetch(request, env, ctx) } as default
	Env    map[string]fnEnvValue `yaml:"env"`    // the members of the worker's env object; implies Worker
}

// workerExports are the functions that a worker can have.
var workerExports = []string{"fetch", "scheduled"}

// fnEnvValue is a member of env. The unquoted word kv declares a KV namespace, and anything else is a JSON value.
type fnEnvValue struct {
	namespace bool
	json      json.RawMessage
}

// UnmarshalYAML implements yaml.Unmarshaler.
func (v *fnEnvValue) UnmarshalYAML(n *yaml.Node) error {
	v.namespace = n.Kind == yaml.ScalarNode && n.Style == 0 && n.Value == "kv" // style 0 means unquoted
	if v.namespace {
		return nil
	}
	var out bytes.Buffer
	if err := writeJSON(&out, n); err != nil {
		return fmt.Errorf("line %d: env: want kv, or a JSON value", n.Line)
	}
	v.json = out.Bytes()
	return checkNumbers(n)
}

// checkNumbers rejects any number in n, at any depth, that would not read the same after conversion to a JavaScript
// number. It skips the keys of mappings, which are always strings.
func checkNumbers(n *yaml.Node) error {
	for i, part := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 { // a mapping's content alternates between keys and values
			continue
		}
		if err := checkNumbers(part); err != nil {
			return err
		}
	}
	var out bytes.Buffer
	if n.Kind != yaml.ScalarNode || writeJSON(&out, n) != nil {
		return nil
	}
	number, err := strconv.ParseFloat(out.String(), 64)
	isNumber := !errors.Is(err, strconv.ErrSyntax)
	if isNumber && strconv.FormatFloat(number, 'f', -1, 64) != n.Value {
		return fmt.Errorf("line %d: env: %.40s would change as a number; put it in quotes", n.Line, n.Value)
	}
	return nil
}

// isWorker reports whether the project is configured as a worker.
func (w *fnWorker) isWorker() bool { return w.Env != nil || (w.Worker != nil && *w.Worker) }

// workerOptions returns the bundler's options for a worker. It returns nil if the project is not a worker.
func (w *fnWorker) workerOptions(forTests bool) (*bundle.Worker, error) {
	if !w.isWorker() {
		return nil, nil
	}
	if w.Worker != nil && !*w.Worker {
		return nil, cli.Usagef("%s: env is for workers, and this project has 'worker: false'; write the values into the code", projectFile)
	}
	out := &bundle.Worker{Values: map[string]json.RawMessage{}, ForTests: forTests}
	for _, name := range slices.Sorted(maps.Keys(w.Env)) {
		switch v := w.Env[name]; {
		case client.CheckSecret(name, nil) != nil: // the names follow the rules for secrets
			return nil, cli.Usagef(`%s: env: %.40q is not a valid name: use ASCII letters, digits and "_", and begin with no digit`, projectFile, name)
		case v.namespace:
			out.Namespaces = append(out.Namespaces, name)
		case v.json == nil:
			return nil, cli.Usagef(`%s: env: %s has no value; write "" for an empty text, or set it with 'claviger fn secret put'`, projectFile, name)
		default:
			out.Values[name] = v.json
		}
	}
	return out, nil
}

// warnOfHono prints a warning if a Hono app is about to be deployed as ordinary functions, and project.yaml does not
// say that this is intended.
func (w *fnWorker) warnOfHono(s *cli.Streams, r *bundle.Result) {
	if s.JSON || w.Worker != nil || w.Env != nil {
		return
	}
	if slices.Contains(r.Exports, "default") && bytes.Contains(r.Map, []byte("node_modules/hono/")) {
		fmt.Fprintf(s.Err,
			"warning: callers can call every method of the default export. For a Hono app, write 'worker: true' into %s; else 'worker: false'\n",
			projectFile)
	}
}

var (
	//go:embed worker/index.js
	firstWorker string
	//go:embed worker/index.test.js
	firstWorkerTests string
)

// asWorker selects the worker template for a new project.
func (p *newProject) asWorker() {
	p.files = []files.New{{Name: "index.js", Content: firstWorker}, {Name: "index.test.js", Content: firstWorkerTests}}
	p.codeSetting = `entry: index.js                  # JavaScript or TypeScript, with packages from npm if you like
worker: true                     # its default export has fetch(request, env, ctx)
env: {NOTES: kv, GREETING: hello} # part of the code hash; 'claviger fn secret put' adds secrets`
	p.firstCall = "fetch%s -X PUT -d 'two bottles' /milk"
}
