//go:build linux

package images

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/harness"
)

const checkout = "../.."

// cacheFolder returns the folder for files that later runs can reuse. It skips the test if this machine cannot build and boot images.
func cacheFolder(t *testing.T) string {
	t.Helper()
	folder := os.Getenv("CLAVIGER_IMAGES")
	if folder == "" {
		t.Skip("SKIPPED: a step of .ci/release runs this test; CLAVIGER_IMAGES names no folder for the images")
	}
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED: only root can build images, and make their network")
	}
	for _, tool := range []string{"qemu-system-x86_64", "swtpm", "swtpm_setup", "dnsmasq", "ip", "mmdebstrap", "rsync", firmwareCode} {
		if _, err := exec.LookPath(tool); err != nil && !fileExists(tool) {
			t.Skipf("SKIPPED: %s is missing; 'bash .ci/release images' installs it", tool)
		}
	}
	folder, err := filepath.Abs(folder)
	must(t, err)
	must(t, os.MkdirAll(folder, 0o755))
	return folder
}

func fileExists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// buildResults has the state of makeOnce for each file that a test has requested.
var buildResults sync.Map

// makeOnce calls build once in each run for each name. Other tests that need the same file wait.
func makeOnce(t *testing.T, name string, build func()) string {
	t.Helper()
	type result struct {
		sync.Once
		ok bool
	}
	entry, _ := buildResults.LoadOrStore(name, new(result))
	r := entry.(*result)
	r.Do(func() {
		build()
		r.ok = true
	})
	if !r.ok {
		t.Fatalf("another test has failed to make %s", name)
	}
	return name
}

// cachedWorld returns the simulator's file. It is kept with the images, because their daemons contain it.
func cachedWorld(t *testing.T) string {
	t.Helper()
	name := filepath.Join(cacheFolder(t), "world.json")
	return makeOnce(t, name, func() {
		if _, err := sim.CreateWorld(name); !errors.Is(err, fs.ErrExist) {
			must(t, err)
		}
	})
}

// buildCommand returns the binary of a command of this checkout.
func buildCommand(t *testing.T, command string) string {
	t.Helper()
	name := filepath.Join(cacheFolder(t), "bin", command)
	return makeOnce(t, name, func() { goBuild(t, command, name) })
}

// buildSimulatedCommand is like buildCommand, but the binary embeds the simulator's file and detects its machine's name: see
// testdata/simulated.go.txt. Each version has a different measurement on the simulator.
func buildSimulatedCommand(t *testing.T, command, version string) string {
	t.Helper()
	name := filepath.Join(cacheFolder(t), "simulated", command+"-"+version)
	return makeOnce(t, name, func() {
		values := strings.NewReplacer("WORLD", strconv.Quote(readFile(t, cachedWorld(t))), "VERSION", strconv.Quote(version))
		writeFile(t, name+".go", values.Replace(readFile(t, "testdata/simulated.go.txt")))
		added := harness.Checkout("cmd", command, "simulated_machine.go")
		overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{added: name + ".go"}})
		must(t, err)
		writeFile(t, name+".json", string(overlay))
		goBuild(t, command, name, "-overlay", name+".json")
	})
}

// goBuild builds a command that can run in an image. The build is reproducible, so that unchanged sources find their cached image.
func goBuild(t *testing.T, command, out string, flags ...string) {
	t.Helper()
	program := harness.Program{
		Package: "./cmd/" + command,
		Flags:   append([]string{"-trimpath", "-buildvcs=false"}, flags...),
		Env:     []string{"CGO_ENABLED=0"},
	}
	must(t, program.Build(out))
}

// recipe is a profile of deploy/image with its inputs.
type recipe struct {
	profile  string
	programs map[string]string // the file for each name in dist/linux-amd64, except claviger-init
	files    map[string]string // the text of added or changed files, by their path in the checkout
	extra    map[string]string // the text of more files, by their path in the image
	options  []string          // of deploy/image/build
}

type image struct{ raw, efi string }

// buildImage builds a recipe in a copy of the folder deploy. An image with the same inputs is taken from an earlier run.
func buildImage(t *testing.T, r recipe) *image {
	t.Helper()
	source, err := os.MkdirTemp(cacheFolder(t), "source")
	must(t, err)
	defer os.RemoveAll(source)
	runOnHost(t, exec.Command("cp", "-a", filepath.Join(checkout, "deploy"), source))
	for name, text := range r.files {
		writeFile(t, filepath.Join(source, name), text)
	}
	programs := filepath.Join(source, "dist", "linux-amd64")
	must(t, os.MkdirAll(programs, 0o755))
	for name, file := range r.programs {
		runOnHost(t, exec.Command("cp", file, filepath.Join(programs, name)))
	}
	if r.profile != "guest" {
		runOnHost(t, exec.Command("cp", buildCommand(t, "claviger-init"), programs))
	}
	args := slices.Concat([]string{"--out", "built"}, r.options)
	for name, text := range r.extra {
		writeFile(t, filepath.Join(source, "extra", name), text)
	}
	if len(r.extra) > 0 {
		args = append(args, "--extra", "extra")
	}
	writeFile(t, filepath.Join(source, "arguments"), strings.Join(args, " ")) // for the hash

	out := filepath.Join(cacheFolder(t), "images", r.profile+"-"+hashFolder(t, source))
	img := &image{raw: filepath.Join(out, "claviger.raw"), efi: filepath.Join(out, "claviger.efi")}
	makeOnce(t, out, func() {
		if !fileExists(out) {
			deleteUnusedImages(t, filepath.Dir(out))
			began := time.Now()
			build := exec.Command("deploy/image/build", append(args, "--tools", toolsFolder(t), r.profile)...)
			build.Dir = source
			runOnHost(t, build)
			must(t, os.Rename(filepath.Join(source, "built"), out))
			t.Logf("built %s in %v", filepath.Base(out), time.Since(began).Round(time.Second))
		}
		must(t, os.Chtimes(out, time.Now(), time.Now()))
	})
	return img
}

// toolsFolder returns the folder in which deploy/image/build keeps mkosi and Debian's packages.
func toolsFolder(t *testing.T) string {
	t.Helper()
	if folder := os.Getenv("CLAVIGER_IMAGE_TOOLS"); folder != "" {
		return folder
	}
	return filepath.Join(cacheFolder(t), "tools")
}

// hashFolder returns a short hash of the names, modes and contents below a folder.
func hashFolder(t *testing.T, folder string) string {
	t.Helper()
	sum := sha256.New()
	must(t, fs.WalkDir(os.DirFS(folder), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		content, err := os.Readlink(filepath.Join(folder, name))
		if err != nil {
			content = readFile(t, filepath.Join(folder, name))
		}
		_, err = fmt.Fprintf(sum, "%q %v %x\n", name, info.Mode(), sha256.Sum256([]byte(content)))
		return err
	}))
	return fmt.Sprintf("%x", sum.Sum(nil)[:6])
}

// deleteUnusedImages deletes the images that no test has used for a day. Each change of a program adds new ones.
func deleteUnusedImages(t *testing.T, folder string) {
	t.Helper()
	must(t, os.MkdirAll(folder, 0o755))
	entries, err := os.ReadDir(folder)
	must(t, err)
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > 24*time.Hour {
			must(t, os.RemoveAll(filepath.Join(folder, entry.Name())))
		}
	}
}
