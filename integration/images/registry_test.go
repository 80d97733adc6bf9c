//go:build linux

package images

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/claviger/claviger/internal/testing/imagetest"
)

const webImage = "python:3.13-slim"

// standIn replaces a published image with one that is made from a Debian package.
type standIn struct {
	debianPackage string
	entryPoint    string // a file in testdata/containers, or empty
	config        v1.Config
}

// standIns has the images of examples/compose and of testdata/services.
var standIns = map[string]standIn{
	webImage:      {debianPackage: "python3"},
	"nginx-git:1": {debianPackage: "nginx,git"},
	"postgres:17": {"postgresql-17", "postgres", v1.Config{
		Cmd:        []string{"postgres"},
		Env:        []string{"PATH=/usr/lib/postgresql/17/bin:/usr/bin", "PGDATA=/var/lib/postgresql/data"},
		Volumes:    map[string]struct{}{"/var/lib/postgresql/data": {}},
		StopSignal: "SIGINT",
	}},
	"redis:7.4": {"redis-server", "redis", v1.Config{
		Cmd:        []string{"redis-server"},
		Volumes:    map[string]struct{}{"/data": {}},
		WorkingDir: "/data",
	}},
}

// serveRegistry returns the address of a registry that has version 1 of all stand-ins.
func (s *site) serveRegistry() string {
	address := s.serveInSite(imagetest.NewRegistry())
	for tag := range standIns {
		s.pushImage(address, tag, "1")
	}
	return address
}

// pushImage points a tag to a stand-in that has the given text in /version.
func (s *site) pushImage(address, tag, version string) {
	t := s.t
	image := standIns[tag]
	root := filepath.Join(t.TempDir(), "root")
	writeFile(t, root+"/version", version)
	writeFile(t, root+"/etc/passwd", "root:x:0:0::/root:\npostgres:x:999:999::/:\nredis:x:998:998::/:\nnobody:x:65534:65534::/:\n")
	writeFile(t, root+"/etc/group", "root:x:0:\npostgres:x:999:\nredis:x:998:\nnogroup:x:65534:\n")
	must(t, os.Mkdir(root+"/var", 0o755))
	must(t, os.Symlink("/run", root+"/var/run"))
	if image.entryPoint != "" {
		writeFile(t, root+"/usr/bin/docker-entrypoint.sh", readFile(t, "testdata/containers/"+image.entryPoint))
		image.config.Entrypoint = []string{"docker-entrypoint.sh"}
	}
	runOnHost(t, exec.Command("tar", "-C", root, "--sort=name", "--mtime=@0", "-cf", root+".tar", "."))

	var layers []v1.Layer
	for _, file := range []string{cachedLayer(t, image.debianPackage), root + ".tar"} {
		layer, err := tarball.LayerFromFile(file)
		must(t, err)
		layers = append(layers, layer)
	}
	built := imagetest.NewImage(t, image.config, layers...)
	imagetest.Push(t, address+"/"+tag, built, remote.WithTransport(&http.Transport{DialContext: s.dialInSite}))
}

// cachedLayer returns the file of a layer with a Debian package. Later runs use it again.
func cachedLayer(t *testing.T, debianPackage string) string {
	const script = "testdata/containers/make-layer"
	version := sha256.Sum256([]byte(readFile(t, script)))
	file := filepath.Join(cacheFolder(t), "layers", fmt.Sprintf("%s-%x.tar.gz", debianPackage, version[:6]))
	return makeOnce(t, file, func() {
		if !fileExists(file) {
			must(t, os.MkdirAll(filepath.Dir(file), 0o755))
			runOnHost(t, exec.Command(script, file, debianPackage))
		}
	})
}

// serveDebian returns the address of an HTTP proxy through which a build in the site reaches Debian's archive, and nothing else.
func (s *site) serveDebian() string {
	proxy := &httputil.ReverseProxy{Rewrite: func(*httputil.ProxyRequest) {}}
	return s.serveInSite(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Host, ".debian.org") {
			http.Error(w, "this proxy serves only Debian's archive", http.StatusForbidden)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
}
