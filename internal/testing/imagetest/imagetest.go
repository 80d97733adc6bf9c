// Package imagetest has the fixtures for tests that build or publish guests: a container registry, container images, and a unified
// kernel image.
package imagetest

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/claviger/claviger/internal/testing/firmwaretest"
	"github.com/claviger/claviger/internal/testing/harness"
)

// NewRegistry returns an empty container registry that keeps its images in memory, and needs no login.
func NewRegistry() http.Handler {
	return registry.New(registry.Logger(log.New(io.Discard, "", 0)))
}

// NewImage returns a container image for linux/amd64.
func NewImage(t testing.TB, config v1.Config, layers ...v1.Layer) v1.Image {
	t.Helper()
	file := &v1.ConfigFile{OS: "linux", Architecture: "amd64", RootFS: v1.RootFS{Type: "layers"}, Config: config}
	image, err := mutate.ConfigFile(empty.Image, file)
	if err != nil {
		t.Fatalf("configure a container image: %v", err)
	}
	image, err = mutate.AppendLayers(image, layers...)
	if err != nil {
		t.Fatalf("add the layers to a container image: %v", err)
	}
	return image
}

// Push uploads an image. The reference has the form HOST:PORT/NAME:TAG.
func Push(t testing.TB, reference string, image v1.Image, options ...remote.Option) {
	t.Helper()
	tag, err := name.NewTag(reference, name.StrictValidation) // never defaults to Docker Hub
	if err != nil {
		t.Fatalf("parse the image reference %q: %v", reference, err)
	}
	if err := remote.Write(tag, image, options...); err != nil {
		t.Fatalf("push %s: %v", reference, err)
	}
}

// ServeEmptyImage runs a registry on loopback until the test ends. It returns the reference of an image there that has a command, but no files.
func ServeEmptyImage(t testing.TB) string {
	t.Helper()
	server := httptest.NewServer(NewRegistry())
	t.Cleanup(server.Close)
	reference := server.Listener.Addr().String() + "/empty:1"
	Push(t, reference, NewImage(t, v1.Config{Cmd: []string{"serve"}}))
	return reference
}

// UnifiedKernel returns a unified kernel image that 'claviger measure' accepts, but that cannot boot. Each text for the initrd gives a
// different measurement. If the command line is empty, the image has no such section.
func UnifiedKernel(t testing.TB, commandLine, initrd string) []byte {
	t.Helper()
	kernel, err := os.ReadFile(harness.Checkout("internal/measure/testdata/boot/app.efi"))
	if err != nil {
		t.Fatalf("read the program that stands in for Linux: %v", err)
	}
	sections := []firmwaretest.Section{{Name: ".sdmagic", Data: []byte("#### LoaderInfo: systemd-stub 257 ####")}}
	if commandLine != "" {
		sections = append(sections, firmwaretest.Section{Name: ".cmdline", Data: []byte(commandLine)})
	}
	sections = append(sections, firmwaretest.Section{Name: ".linux", Data: kernel})
	sections = append(sections, firmwaretest.Section{Name: ".initrd", Data: []byte(initrd)})
	return firmwaretest.Program(sections...)
}
