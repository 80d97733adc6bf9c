package bundle

import (
	"path/filepath"
	"strings"
	"sync"

	"github.com/evanw/esbuild/pkg/api"
)

// resolver is the esbuild plugin of a build. It confines the build to the project's folder and its workspace, supplies the virtual
// and the marked sources, and records the imports that cannot be resolved.
type resolver struct {
	dir       string
	workspace workspace
	modules   map[string]string       // virtual modules, by import name
	marked    map[string]markedSource // sources with marks for their private members, by path; see private.go
	// recordMissing enables the recording of unresolved imports. It resolves each import a second time, which makes a build many
	// times slower.
	recordMissing bool

	mu      sync.Mutex // guards missing, because esbuild calls the plugin from several goroutines
	missing map[string]bool
}

// nestedResolve marks the calls of Resolve that the resolver makes itself, so that it does not handle them again.
type nestedResolve struct{}

// virtualNamespace is the esbuild namespace of resolver.modules.
const virtualNamespace = "claviger"

// setup registers the plugin's callbacks. A callback that returns an empty result leaves the decision to esbuild.
func (r *resolver) setup(b api.PluginBuild) {
	b.OnResolve(api.OnResolveOptions{Filter: ".*"}, func(a api.OnResolveArgs) (api.OnResolveResult, error) {
		if _, nested := a.PluginData.(nestedResolve); nested || a.Kind == api.ResolveEntryPoint {
			return api.OnResolveResult{}, nil
		}
		if _, isVirtual := r.modules[a.Path]; isVirtual {
			return api.OnResolveResult{Path: a.Path, Namespace: virtualNamespace}, nil
		}
		if !r.recordMissing {
			return api.OnResolveResult{}, nil
		}
		// esbuild still resolves the import itself. This call only finds out whether it will fail.
		found := b.Resolve(a.Path, api.ResolveOptions{
			Importer:   a.Importer,
			Namespace:  a.Namespace,
			ResolveDir: a.ResolveDir,
			Kind:       a.Kind,
			With:       a.With,
			PluginData: nestedResolve{},
		})
		if len(found.Errors) > 0 {
			r.mu.Lock()
			r.missing[a.Path] = true
			r.mu.Unlock()
		}
		return api.OnResolveResult{}, nil
	})
	b.OnLoad(api.OnLoadOptions{Filter: ".*", Namespace: virtualNamespace}, func(a api.OnLoadArgs) (api.OnLoadResult, error) {
		source := r.modules[a.Path]
		return api.OnLoadResult{Contents: &source, Loader: api.LoaderTS, ResolveDir: r.dir}, nil
	})
	b.OnLoad(api.OnLoadOptions{Filter: ".*", Namespace: "file"}, func(a api.OnLoadArgs) (api.OnLoadResult, error) {
		if source, ok := r.marked[a.Path]; ok {
			return api.OnLoadResult{Contents: &source.withMarks, Loader: loaderOf(a.Path)}, nil
		}
		if isInside(r.dir, a.Path) || r.workspace.containsFile(a.Path) {
			return api.OnLoadResult{}, nil
		}
		return api.OnLoadResult{Errors: []api.Message{{Text: outsideProjectText(a.Path)}}}, nil
	})
}

func isInside(dir, name string) bool {
	rel, err := filepath.Rel(dir, name)
	return err == nil && filepath.IsLocal(rel)
}

// outsideProjectText returns the error text for a file outside the project, with advice on what to do.
func outsideProjectText(name string) string {
	text := filepath.ToSlash(name) + " is outside of the project's folder, which must contain all sources: "
	if pkg := packageOf(filepath.ToSlash(name)); pkg != "" {
		return text + "install " + pkg + " in the project with 'npm install " + pkg + "'"
	}
	return text + "copy it into the project, or make a package of it"
}

// packageOf returns the npm package that a file belongs to, or "" if it belongs to none.
func packageOf(name string) string {
	// With the added slash, i is the index in name at which "node_modules/" begins, even at the start of name.
	i := strings.LastIndex("/"+name, "/node_modules/")
	if i < 0 {
		return ""
	}
	return packageName(name[i+len("node_modules/"):])
}

// packageName returns the package of an import such as @scope/name/file.
func packageName(specifier string) string {
	parts := strings.SplitN(specifier, "/", 3)
	if strings.HasPrefix(specifier, "@") && len(parts) > 1 {
		return parts[0] + "/" + parts[1]
	}
	return parts[0]
}
