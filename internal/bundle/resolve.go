package bundle

import (
	"path/filepath"
	"strings"
	"sync"

	"github.com/evanw/esbuild/pkg/api"
)

// resolver keeps a build inside the project's folder and its workspace, and remembers what it did not find.
type resolver struct {
	dir     string
	space   workspace
	modules map[string]string
	marked  map[string]marked // by paths
	notes   bool              // note what is missing: that asks esbuild for each import once more, which takes many times as long

	mu      sync.Mutex // esbuild calls from several goroutines
	missing map[string]bool
}

// asked marks the imports that the resolver itself passes on.
type asked struct{}

const virtual = "claviger"

func (r *resolver) setup(b api.PluginBuild) {
	b.OnResolve(api.OnResolveOptions{Filter: ".*"}, func(a api.OnResolveArgs) (api.OnResolveResult, error) {
		if _, again := a.PluginData.(asked); again || a.Kind == api.ResolveEntryPoint {
			return api.OnResolveResult{}, nil
		}
		if _, ours := r.modules[a.Path]; ours {
			return api.OnResolveResult{Path: a.Path, Namespace: virtual}, nil
		}
		if !r.notes {
			return api.OnResolveResult{}, nil
		}
		// esbuild decides. This only notes what it will not find.
		found := b.Resolve(a.Path, api.ResolveOptions{
			Importer: a.Importer, Namespace: a.Namespace, ResolveDir: a.ResolveDir, Kind: a.Kind, With: a.With, PluginData: asked{},
		})
		if len(found.Errors) > 0 {
			r.mu.Lock()
			r.missing[a.Path] = true
			r.mu.Unlock()
		}
		return api.OnResolveResult{}, nil
	})
	b.OnLoad(api.OnLoadOptions{Filter: ".*", Namespace: virtual}, func(a api.OnLoadArgs) (api.OnLoadResult, error) {
		source := r.modules[a.Path]
		return api.OnLoadResult{Contents: &source, Loader: api.LoaderTS, ResolveDir: r.dir}, nil
	})
	b.OnLoad(api.OnLoadOptions{Filter: ".*", Namespace: "file"}, func(a api.OnLoadArgs) (api.OnLoadResult, error) {
		if source, ok := r.marked[a.Path]; ok {
			return api.OnLoadResult{Contents: &source.text, Loader: loaderOf(a.Path)}, nil
		}
		if inside(r.dir, a.Path) || r.space.has(a.Path) {
			return api.OnLoadResult{}, nil
		}
		return api.OnLoadResult{Errors: []api.Message{{Text: outside(a.Path)}}}, nil
	})
}

func inside(dir, name string) bool {
	rel, err := filepath.Rel(dir, name)
	return err == nil && filepath.IsLocal(rel)
}

// outside says what to do about a file that is not in the project.
func outside(name string) string {
	text := filepath.ToSlash(name) + " is outside of the project's folder, which must contain all sources: "
	if pkg := packageOf(filepath.ToSlash(name)); pkg != "" {
		return text + "install " + pkg + " in the project with 'npm install " + pkg + "'"
	}
	return text + "copy it into the project, or make a package of it"
}

// packageOf returns the npm package that a file belongs to; empty when it is none.
func packageOf(name string) string {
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
