package compose

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/imagetest"
)

const privateKey = "-----BEGIN " + "PRIVATE KEY-----\nnot really\n"

var runnable = v1.Config{Cmd: []string{"run"}}

// testRegistry serves one tag on loopback.
type testRegistry struct {
	t      *testing.T
	server *httptest.Server
	tag    string
	logins *folder
	filter atomic.Pointer[func(http.ResponseWriter, *http.Request) (answered bool)]
}

func newRegistry(t *testing.T) *testRegistry {
	r := &testRegistry{t: t, logins: &folder{t: t, dir: t.TempDir()}}
	r.logins.writeFile("config.json", "{}")
	t.Setenv("REGISTRY_AUTH_FILE", "")
	for _, name := range []string{"DOCKER_CONFIG", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"} {
		t.Setenv(name, r.logins.dir)
	}
	handler := imagetest.NewRegistry()
	r.server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if filter := r.filter.Load(); filter == nil || !(*filter)(w, request) {
			handler.ServeHTTP(w, request)
		}
	}))
	t.Cleanup(r.server.Close)
	r.tag = r.server.Listener.Addr().String() + "/web:1"
	return r
}

// interceptRequests gives each request to filter first. The registry handles only those for which filter returns false.
func (r *testRegistry) interceptRequests(filter func(http.ResponseWriter, *http.Request) bool) {
	r.filter.Store(&filter)
}

func (r *testRegistry) pushImage(image remote.Taggable) (digest string) {
	tag, err := name.NewTag(r.tag)
	must(r.t, err)
	must(r.t, remote.Push(tag, image))
	head, err := remote.Head(tag)
	must(r.t, err)
	return head.Digest.String()
}

func (r *testRegistry) webWith(keys string) string {
	return strings.Replace(webWith(keys), "localhost:1/web", r.tag, 1)
}

// newImage returns an image with a private key at each of the paths.
func newImage(t *testing.T, config v1.Config, keys ...string) v1.Image {
	var layer bytes.Buffer
	archive := tar.NewWriter(&layer)
	for _, key := range keys {
		must(t, archive.WriteHeader(&tar.Header{Name: key, Size: int64(len(privateKey))}))
		_, err := io.WriteString(archive, privateKey)
		must(t, err)
	}
	must(t, archive.Close())
	return imagetest.NewImage(t, config, static.NewLayer(layer.Bytes(), types.OCIUncompressedLayer))
}

func (f *folder) lockAndPull() *Project {
	f.t.Helper()
	project := f.loadProject()
	must(f.t, project.Lock(f.t.Context(), false))
	must(f.t, project.Pull(f.t.Context()))
	return project
}

func (f *folder) pullError() error {
	f.t.Helper()
	project := f.loadProject()
	if err := project.Lock(f.t.Context(), false); err != nil {
		return err
	}
	return project.Pull(f.t.Context())
}

func (f *folder) pulledService() container.Service {
	f.t.Helper()
	return f.lockAndPull().Manifest().Services[0]
}

func TestOnlyAnUpdateFollowsAMovedTag(t *testing.T) {
	r := newRegistry(t)
	first := r.pushImage(newImage(t, v1.Config{Volumes: map[string]struct{}{"/db/data": {}}}))
	f := newFolder(t, r.webWith("command: run"))
	wantEqual(t, f.pulledService().Image, first)

	second := r.pushImage(newImage(t, v1.Config{Volumes: map[string]struct{}{"/db": {}}}))
	f.options.Cache = t.TempDir()
	wantEqual(t, f.pulledService().Image, first)
	wantText(t, f.messages, "the tag has moved", "--update")

	must(t, f.loadProject().Lock(t.Context(), true))
	wantText(t, f.messages, "Updating web", "no longer mounted at /db/data", "new anonymous volume at /db")
	wantEqual(t, f.pulledService().Image, second)
}

func TestMissingStaleAndDamagedLocks(t *testing.T) {
	r := newRegistry(t)
	other := r.pushImage(newImage(t, v1.Config{}))
	digest := r.pushImage(newImage(t, runnable))
	file := r.webWith("user: ${WHO:-root}")
	f := newFolder(t, file)
	wantText(t, f.loadProject().Pull(t.Context()), "compose.lock is missing")
	f.lockAndPull()
	lock := f.readFile("compose.lock")

	for changed, reason := range map[string]string{
		strings.Replace(file, "web:1", "web:2", 1): `the image of the service "web"`,
		file + "  db: {image: localhost:1/db}":     `the image of the service "db"`,
		file + "    command: $NEW":                 "the list of secret variables",
		file + "    hostname: $HOST":               `the variable "HOST"`,
	} {
		f.env["HOST"] = "www"
		f.writeFile("compose.yaml", changed)
		wantText(t, f.loadProject().Pull(t.Context()), "out of date", reason)
	}

	// A lock file cannot overrule a digest in the Compose file.
	f.writeFile("compose.yaml", strings.Replace(file, r.tag, r.tag+"@"+other, 1))
	f.writeFile("compose.lock", strings.Replace(lock, r.tag, r.tag+"@"+other, 1))
	wantText(t, f.loadProject().Pull(t.Context()), "out of date")

	for damaged, reason := range map[string]string{
		"":                       "is empty",
		"version: 4\nnew: field": "needs a newer release",
		lock + "new: field":      "is damaged",
		lock + ">>>>>>> main\n":  "merge conflict",
		strings.Replace(lock, digest, "sha256:../../a", 1): "hexadecimal",
	} {
		f.writeFile("compose.lock", damaged)
		wantText(t, f.loadExpectingRefusal(), reason)
	}
}

func TestWrongDigestsAndTags(t *testing.T) {
	r := newRegistry(t)
	f := newFolder(t, r.webWith(""))
	wantText(t, f.pullError(), r.tag+": the registry does not have it")
	image := newImage(t, runnable)
	digest := r.pushImage(image)
	f.lockAndPull()

	manifest, err := image.Manifest()
	must(t, err)
	for _, forged := range []string{digest, manifest.Config.Digest.String(), manifest.Layers[0].Digest.String()} {
		r.interceptRequests(func(w http.ResponseWriter, request *http.Request) bool {
			if !strings.HasSuffix(request.URL.Path, forged) {
				return false
			}
			fmt.Fprintf(w, "%5000s", "{}")
			return true
		})
		f.options.Cache = t.TempDir()
		wantText(t, f.pullError(), "does not", "digest", forged)
	}

	wrong := "sha256:" + strings.Repeat("0", 64)
	f.writeFile("compose.lock", strings.Replace(f.readFile("compose.lock"), digest, wrong, 1))
	wantText(t, f.pullError(), "no image with the locked digest", "--update")
	f.writeFile("compose.yaml", "services: {web: {image: "+r.tag+"@"+wrong+"}}")
	wantText(t, f.pullError(), "no image with this digest")
}

func TestPlatforms(t *testing.T) {
	r := newRegistry(t)
	f := newFolder(t, r.webWith(""))
	add := func(index v1.ImageIndex, image v1.Image, architecture, variant string) v1.ImageIndex {
		platform := &v1.Platform{OS: "linux", Architecture: architecture, Variant: variant}
		return mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Descriptor: v1.Descriptor{Platform: platform}})
	}
	arm, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: "arm64"})
	must(t, err)
	armIndex := add(empty.Index, arm, "arm64", "")
	for _, pushed := range []remote.Taggable{arm, armIndex, add(empty.Index, arm, "amd64", "")} {
		r.pushImage(pushed)
		wantText(t, f.pullError(), "linux/arm64", "needs linux/amd64")
	}
	amd := newImage(t, runnable)
	manifestDigest := r.pushImage(amd)
	indexDigest := r.pushImage(add(add(armIndex, newImage(t, v1.Config{}), "amd64", "v3"), amd, "amd64", ""))
	wantEqual(t, f.pulledService().Image, manifestDigest)
	wantText(t, f.readFile("compose.lock"), indexDigest)
}

func TestRegistryWithALogin(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	r.interceptRequests(func(w http.ResponseWriter, request *http.Request) bool {
		if _, password, _ := request.BasicAuth(); password == "CANARY" {
			return false
		}
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		w.WriteHeader(http.StatusUnauthorized)
		return true
	})
	f := newFolder(t, r.webWith(""))
	host := r.server.Listener.Addr().String()
	wantText(t, f.pullError(), "needs a login", "docker login "+host)
	r.logins.writeFile("config.json", `{"auths": {"`+host+`": {"username": "me", "password": "CANARY"}}}`)
	wantNoCanary(t, stagedFiles(t, f.lockAndPull())+f.messages+f.readFile("compose.lock"))
}

// Docker Hub and GitHub's registry exchange a login for a token, and redirect downloads to another host, which must not get the token.
func TestRegistryWithTokensAndRedirects(t *testing.T) {
	image := newImage(t, runnable)
	storage := newRegistry(t)
	storage.pushImage(image)
	storage.interceptRequests(func(_ http.ResponseWriter, request *http.Request) bool {
		wantEqual(t, request.Header.Get("Authorization"), "")
		return false
	})
	storageURL := strings.Replace(storage.server.URL, "127.0.0.1", "localhost", 1)
	r := newRegistry(t)
	r.pushImage(image)
	r.interceptRequests(func(w http.ResponseWriter, request *http.Request) bool {
		_, password, _ := request.BasicAuth()
		switch {
		case request.URL.Path == "/token" && password == "CANARY":
			fmt.Fprint(w, `{"token": "CANARY-token"}`)
		case request.URL.Path == "/token":
			fmt.Fprint(w, `{"token": "anonymous"}`)
		case request.Header.Get("Authorization") != "Bearer CANARY-token":
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+r.server.URL+`/token",service="test"`)
			w.WriteHeader(http.StatusUnauthorized)
		case strings.Contains(request.URL.Path, "/blobs/"):
			http.Redirect(w, request, storageURL+request.URL.Path, http.StatusTemporaryRedirect)
		default:
			return false
		}
		return true
	})
	f := newFolder(t, r.webWith(""))
	host := r.server.Listener.Addr().String()
	wantText(t, f.pullError(), "needs a login", "docker login "+host)
	r.logins.writeFile("config.json", `{"auths": {"`+host+`": {"username": "me", "password": "CANARY"}}}`)
	wantNoCanary(t, stagedFiles(t, f.lockAndPull())+f.messages+f.readFile("compose.lock"))
}

func TestAMountReplacesTheImagesVolumeInEachSpelling(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, v1.Config{Cmd: runnable.Cmd, Volumes: map[string]struct{}{"/data": {}}}))
	for _, mount := range []string{"'rows:/data/'", "{type: volume, source: rows, target: /data/}"} {
		f := newFolder(t, r.webWith("volumes: ["+mount+"]\nvolumes: {rows: {}}"))
		wantEqual(t, f.pulledService().Volumes, []container.Volume{{Name: "rows", Target: "/data"}})
	}
}

func TestOnlyDevelopmentReusesAnInspection(t *testing.T) {
	r := newRegistry(t)
	digest := r.pushImage(newImage(t, runnable, "app/key"))
	f := newFolder(t, r.webWith(""))
	f.options.Development = true
	f.lockAndPull()
	record := filepath.Join(f.options.Cache, strings.TrimPrefix(digest, "sha256:")+".json")
	stored, err := os.ReadFile(record)
	must(t, err)
	wantText(t, string(stored), "/app/key")

	must(t, os.WriteFile(record, []byte("damaged"), 0o600))
	f.lockAndPull()
	wantText(t, f.messages, "/app/key")
	must(t, os.WriteFile(record, []byte(`{"outward_links": ["/recorded"]}`), 0o600))
	f.lockAndPull()
	wantText(t, f.messages, `"/recorded" points above the image's root`)

	f.options.Development = false
	wantText(t, f.pullError(), "/app/key")
}

// Damaged blobs in the cache are downloaded again, and a complete cache works while the registry is down.
func TestCacheHealsAndReplacesTheRegistry(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith(""))
	want := f.pulledService()
	lock := f.readFile("compose.lock")
	blobs, err := filepath.Glob(filepath.Join(f.options.Cache, "blobs/sha256/*"))
	must(t, err)
	wantEqual(t, len(blobs), 3)
	for _, blob := range blobs {
		must(t, os.WriteFile(blob, []byte("{}"), 0o600))
	}
	wantEqual(t, f.pulledService(), want)

	r.server.Close()
	wantEqual(t, f.pulledService(), want)
	wantText(t, f.loadProject().Lock(t.Context(), true), "cannot reach the registry")
	wantEqual(t, f.readFile("compose.lock"), lock)
}

func TestImageConfigurationIsMerged(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, v1.Config{
		Entrypoint: []string{"entry"}, Cmd: []string{"$CMD"}, Env: []string{"A=$image", "B=image"},
		User: "app", WorkingDir: "/app", StopSignal: "SIGINT", Volumes: map[string]struct{}{"/data/": {}, "/tmp": {}},
		Shell: []string{"bash", "-c"}, Healthcheck: &v1.HealthConfig{Test: []string{"CMD-SHELL", "ready"}, Interval: time.Hour, Retries: 9},
	}))
	f := newFolder(t, r.webWith("environment: [B=file]\n    tmpfs: /tmp\n    healthcheck: {retries: 2}"))
	s := f.pulledService()
	wantEqual(t, []string{s.User, s.WorkingDir, s.StopSignal}, []string{"app", "/app", "SIGINT"})
	wantEqual(t, s.Env, []container.Variable{{Name: "A", Value: container.Literal("$image")}, {Name: "B", Value: container.Literal("file")}})
	wantEqual(t, s.Volumes, []container.Volume{{Name: anonymousVolume("web", "/data"), Target: "/data"}})
	wantEqual(t, s.HealthCheck, &container.HealthCheck{Args: literals([]string{"bash", "-c", "ready"}), Interval: time.Hour, Retries: 2})
	for keys, args := range map[string]string{
		"command:":                           "entry $CMD",
		"command: own":                       "entry own",
		"command: []":                        "entry",
		"entrypoint: own":                    "own",
		"entrypoint: ''\n    command: own":   "own",
		"entrypoint: ['']\n    command: own": "own",
	} {
		f.writeFile("compose.yaml", r.webWith(keys))
		wantEqual(t, f.pulledService().Args, literals(strings.Fields(args)))
	}
	f.writeFile("compose.yaml", r.webWith("healthcheck: {disable: true}"))
	wantEqual(t, f.pulledService().HealthCheck, nil)

	f.writeFile("data/table", "rows")
	f.writeFile("compose.yaml", r.webWith("volumes: [./data:/data]\n    entrypoint: []"))
	wantText(t, f.pullError(), "the image keeps data in /data", "no command")
}

func TestSecretsAndBadPathsInAnImage(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, v1.Config{Cmd: runnable.Cmd, Env: []string{"NPM_TOKEN=CANARY"}}, "app/key", snakeOilKey))
	f := newFolder(t, r.webWith(""))
	wantText(t, f.pullError(), "private key", `"/app/key"`, "NPM_TOKEN has a literal")
	f.writeFile("compose.yaml", r.webWith("environment: {NPM_TOKEN: ''}\nx-claviger: {public: [/app/key]}"))
	wantNoCanary(t, stagedFiles(t, f.lockAndPull()))
	wantText(t, f.messages, "placeholder key")

	r.pushImage(newImage(t, runnable, "../outside"))
	wantText(t, newFolder(t, r.webWith("")).pullError(), r.tag+`: layer 1: the path "../outside" leaves`)
}
