package bundle

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/evanw/esbuild/pkg/api"
)

// Worker describes an entry whose default export is { fetch(request, env, ctx) }, as in Cloudflare Workers. The wrapper that runs
// the entry as a worker is compiled into the bundle, and so is env. So callers pin both with the code hash, and code that was
// built without Worker is never run as a worker.
type Worker struct {
	Values     map[string]json.RawMessage // the plain values in env
	Namespaces []string                   // the names in env that are KV namespaces
	ForTests   bool                       // lets callers invoke the scheduled handler; such code is never deployed
}

// envModule is the virtual module that creates env. It has the name under which workers import env, and it runs before their code.
const envModule = "cloudflare:workers"

// laterExports is appended to envModule only if the build fails without it. Even unused code changes the minified names, and with
// them the code hash.
const laterExports = `if (!ClavigerWorker.waitUntil) throw new Error('this function host is too old for this import of cloudflare:workers; ask its operator to update it');
export const { waitUntil, WorkerEntrypoint } = ClavigerWorker;
`

// wrapEntry replaces the entry point with a module that passes the entry's default export to the runtime's ClavigerWorker, and
// exports only the result. Any change to the JavaScript in this function changes code hashes.
func (w *Worker) wrapEntry(r *resolver, options *api.BuildOptions) error {
	values := [][]any{}
	for _, name := range slices.Sorted(maps.Keys(w.Values)) {
		values = append(values, []any{name, w.Values[name]})
	}
	namespaces := append([]string{}, slices.Sorted(slices.Values(w.Namespaces))...) // not nil, which would be encoded as null
	arguments, err := json.Marshal([]any{values, namespaces})
	if err != nil {
		return fmt.Errorf("bundle: env: %w", err)
	}
	argumentList := arguments[1 : len(arguments)-1] // without the array's brackets
	envSource := fmt.Sprintf(`if (typeof ClavigerWorker === 'undefined') throw new Error('this function host is too old for workers; ask its operator to update it');
export const env = ClavigerWorker.bind(%s);
`, argumentList)
	modules := map[string]string{envModule: envSource}
	maps.Copy(modules, r.modules)
	r.modules = modules

	handler := "handler"
	if w.ForTests {
		handler += ", true"
	}
	code := fmt.Sprintf("import %q;\nimport handler from %q;\nexport default await ClavigerWorker.exports(%s);\n",
		envModule, options.EntryPoints[0], handler)
	options.EntryPoints = nil
	options.Stdin = &api.StdinOptions{Contents: code, ResolveDir: r.dir, Sourcefile: "claviger-worker.js"}
	options.Conditions = []string{"worker", "module"}
	return nil
}
