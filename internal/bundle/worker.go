package bundle

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/evanw/esbuild/pkg/api"
)

// Worker says that the entry exports { fetch(request, env, ctx) } as default. This fact and env become part of the code. So callers pin
// them with the code hash, and no code that was built otherwise is ever taken for a worker.
type Worker struct {
	Values     map[string]json.RawMessage // members of env
	Namespaces []string                   // members of env that are KV namespaces
	ForTests   bool                       // callers can run scheduled; such code is never deployed
}

// envModule makes env. It has the name under which workers import env, and runs before their code.
const envModule = "cloudflare:workers"

// laterExports join envModule only if the build fails without them. Even unused text changes minified names, and so code hashes.
const laterExports = `if (!ClavigerWorker.waitUntil) throw new Error('this function host is too old for this import of cloudflare:workers; ask its operator to update it');
export const { waitUntil, WorkerEntrypoint } = ClavigerWorker;
`

// wrap makes a build export only what the runtime's ClavigerWorker makes of the entry. Any change of this text changes code hashes.
func (w *Worker) wrap(r *resolver, options *api.BuildOptions) error {
	values := [][]any{}
	for _, name := range slices.Sorted(maps.Keys(w.Values)) {
		values = append(values, []any{name, w.Values[name]})
	}
	arguments, err := json.Marshal([]any{values, append([]string{}, slices.Sorted(slices.Values(w.Namespaces))...)})
	if err != nil {
		return fmt.Errorf("bundle: env: %w", err)
	}
	modules := map[string]string{envModule: fmt.Sprintf(`if (typeof ClavigerWorker === 'undefined') throw new Error('this function host is too old for workers; ask its operator to update it');
export const env = ClavigerWorker.bind(%s);
`, arguments[1:len(arguments)-1])}
	maps.Copy(modules, r.modules)
	r.modules = modules
	handler := "handler"
	if w.ForTests {
		handler += ", true"
	}
	code := fmt.Sprintf("import %q;\nimport handler from %q;\nexport default await ClavigerWorker.exports(%s);\n", envModule, options.EntryPoints[0], handler)
	options.EntryPoints, options.Stdin = nil, &api.StdinOptions{Contents: code, ResolveDir: r.dir, Sourcefile: "claviger-worker.js"}
	options.Conditions = []string{"worker", "module"}
	return nil
}
