package fn

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/sim/simworld"
)

// A project from an untrusted repository may contain symbolic links. 'fn build' must not follow them to overwrite files outside the
// project.
func TestBuildWritesNothingOutsideTheProject(t *testing.T) {
	t.Parallel()
	s := &cli.Streams{Out: io.Discard, Err: io.Discard}
	for name, plant := range map[string]func(dir, home string) error{
		"the map":         func(dir, home string) error { return os.Symlink(home+"/.profile", dir+"/build/bundle.js.map") },
		"a relative link": func(dir, home string) error { return os.Symlink("../../home/.profile", dir+"/build/bundle.js.map") },
		"the folder": func(dir, home string) error {
			if err := os.Remove(dir + "/build"); err != nil {
				return err
			}
			return os.Symlink(home, dir+"/build")
		},
	} {
		top := t.TempDir()
		dir, home := filepath.Join(top, "project"), filepath.Join(top, "home")
		for _, folder := range []string{dir + "/build", home} {
			if err := os.MkdirAll(folder, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		clitest.Write(t, dir+"/index.ts", "export const f = (): number => 1;")
		clitest.Write(t, dir+"/project.yaml", "project: p\nentry: index.ts\nhost: http://127.0.0.1:1\nruntime: "+simworld.RuntimeImage.Constraint()+"\n")
		clitest.Write(t, home+"/.profile", "mine")
		clitest.Write(t, home+"/bundle.js", "mine")
		if err := plant(dir, home); err != nil {
			t.Fatal(err)
		}
		if err := fnBuild(t.Context(), s, &fnFlags{dir: dir}); err == nil || !strings.Contains(err.Error(), "outside") {
			t.Errorf("%s: build gives %v, want an error about a path outside the project", name, err)
		}
		if left, err := os.ReadDir(home); err != nil || len(left) != 2 || clitest.Read(t, home+"/.profile") != "mine" || clitest.Read(t, home+"/bundle.js") != "mine" {
			t.Errorf("%s: a file of the user's has changed: %v, %v", name, left, err)
		}
	}
}

// An untrusted project must not upload the user's private files. A bundle outside the project's folder is read only if its real file
// name is that of a code file.
func TestUntrustedProjectCannotUploadPrivateFiles(t *testing.T) {
	t.Parallel()
	top := t.TempDir()
	dir, home := filepath.Join(top, "project"), filepath.Join(top, "home")
	for _, folder := range []string{dir, home, top + "/dist"} {
		if err := os.MkdirAll(folder, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	const code = "export const f = 1"
	clitest.Write(t, home+"/id_ed25519", "secret")
	clitest.Write(t, top+"/dist/app.js", code)
	clitest.Write(t, dir+"/plain", code)
	for link, to := range map[string]string{"index.js": home + "/id_ed25519", "app.js": "../dist/app.js"} {
		if err := os.Symlink(to, filepath.Join(dir, link)); err != nil {
			t.Fatal(err)
		}
	}
	for bundle, ok := range map[string]bool{
		"../home/id_ed25519": false, home + "/id_ed25519": false, "index.js": false,
		"plain": true, "app.js": true, "../dist/app.js": true, top + "/dist/app.js": true,
	} {
		source, err := (&fnFlags{dir: dir}).loadCode(&cli.Streams{}, &fnProject{Bundle: bundle})
		if (err == nil) != ok || (ok && client.HashCode(source.code) != client.HashCode([]byte(code))) {
			t.Errorf("load the bundle %s: got %+v, %v; want its code: %t", bundle, source, err, ok)
		}
	}
}
