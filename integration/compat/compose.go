package main

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strconv"
)

// composeFolder has a guest's folder as its author commits it, and the cache of its container images.
const (
	composeFolder = "compose"
	lockFile      = "compose.lock"
)

// recordCompose locks the Compose file in _compose against a fake registry.
func (s *site) recordCompose(dir string) error {
	contents, err := s.addComposeFiles("_compose")
	if err != nil {
		return err
	}
	return s.keepComposeFolder(contents, dir)
}

// addComposeFiles copies a folder of this suite into the site, and locks the result. It returns the output of 'guest check'.
func (s *site) addComposeFiles(folder string, flags ...string) (map[string]any, error) {
	if err := errors.Join(copyTree(s.dir, filepath.Join(s.c.here, folder)), s.mapPorts(s.ports)); err != nil {
		return nil, err
	}
	return s.lockAsAuthor(flags...)
}

// lockAsAuthor runs 'guest check' with the author's variables, and with a registry that has the images.
func (s *site) lockAsAuthor(flags ...string) (map[string]any, error) {
	images := registry{}
	if err := images.addImage("1.0"); err != nil {
		return nil, err
	}
	return s.checkGuest(images, []string{"TAG=1.0", "HTTPS_PORT=8443"}, flags...)
}

// keepComposeFolder stores the site without its env files, so that a later build must take their names from the lock file.
func (s *site) keepComposeFolder(contents map[string]any, dir string) error {
	delete(contents, "weakenings") // sentences, whose wording may change
	return errors.Join(s.remove("*.env"), s.keep(contents, dir))
}

// compareLock checks the stored folder while the registry has no images. The lock file must still count as up to date.
func (s *site) compareLock() error {
	var want map[string]any
	if err := s.load("expected.json", &want); err != nil {
		return err
	}
	before, err := os.ReadFile(s.path(lockFile))
	if err != nil {
		return err
	}
	got, err := s.checkGuest(registry{}, nil)
	if err != nil {
		return err
	}
	if !within(want, got) {
		return fmt.Errorf("guest check says %s, want %s", asJSON(got), asJSON(want))
	}
	after, err := os.ReadFile(s.path(lockFile))
	if err != nil {
		return err
	}
	if !bytes.Equal(before, after) {
		return fmt.Errorf("guest check has changed %s to: %s", lockFile, after)
	}
	return nil
}

// checkGuest serves a registry, and runs 'claviger guest check' without the user's variables, cache and registry logins.
func (s *site) checkGuest(images registry, variables []string, flags ...string) (contents map[string]any, _ error) {
	listener, err := net.Listen("tcp", "127.0.0.1:"+s.ports["7400"])
	if err != nil {
		return nil, err
	}
	server := &http.Server{Handler: images}
	go func() { _ = server.Serve(listener) }()
	defer server.Close()

	args := append([]string{"-i", "HOME=" + s.dir, "XDG_CACHE_HOME=" + s.path("cache")}, variables...)
	args = append(args, filepath.Join(s.bin, "claviger"), "--json", "guest", "check")
	out, err := s.c.output(s.dir, nil, "env", append(args, flags...)...)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(out, &contents); err != nil {
		return nil, err
	}
	return contents, s.noteFields("claviger guest check", out)
}

// registry is a fake container registry. It has manifests and blobs by their digest or tag, the same in every repository.
type registry map[string]descriptor

// descriptor is an OCI descriptor, with the content that it describes.
type descriptor struct {
	MediaType string            `json:"mediaType"`
	Digest    string            `json:"digest"`
	Size      int               `json:"size"`
	Platform  map[string]string `json:"platform,omitempty"`

	content []byte
}

func (r registry) addContent(kind string, content []byte) descriptor {
	digest := fmt.Sprintf("sha256:%x", sha256.Sum256(content))
	r[digest] = descriptor{MediaType: "application/vnd.oci.image." + kind, Digest: digest, Size: len(content), content: content}
	return r[digest]
}

// addImage adds an index with one image. The image declares a volume, whose generated name says where a guest has its data.
func (r registry) addImage(tag string) error {
	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	if err := errors.Join(archive.WriteHeader(&tar.Header{Name: "serve", Mode: 0o755}), archive.Close()); err != nil {
		return err
	}
	layer := r.addContent("layer.v1.tar", files.Bytes())
	config := r.addContent("config.v1+json", asJSON(map[string]any{
		"os":           "linux",
		"architecture": "amd64",
		"config":       map[string]any{"Cmd": []string{"/serve"}, "Volumes": map[string]struct{}{"/var/lib/data": {}}},
		"rootfs":       map[string]any{"type": "layers", "diff_ids": []string{layer.Digest}},
	}))
	manifest := r.addContent("manifest.v1+json", asJSON(map[string]any{"schemaVersion": 2, "config": config, "layers": []descriptor{layer}}))
	manifest.Platform = map[string]string{"os": "linux", "architecture": "amd64"}
	r[tag] = r.addContent("index.v1+json", asJSON(map[string]any{"schemaVersion": 2, "manifests": []descriptor{manifest}}))
	return nil
}

func (r registry) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	if request.URL.Path == "/v2/" { // clients ask here whether they must log in
		return
	}
	found, ok := r[path.Base(request.URL.Path)]
	if !ok {
		http.NotFound(w, request)
		return
	}
	w.Header().Set("Content-Type", found.MediaType)
	w.Header().Set("Content-Length", strconv.Itoa(found.Size))
	w.Header().Set("Docker-Content-Digest", found.Digest)
	_, _ = w.Write(found.content)
}
