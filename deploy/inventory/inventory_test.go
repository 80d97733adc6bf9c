package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

func mustRun(t *testing.T, args ...string) string {
	t.Helper()
	var out strings.Builder
	if err := run(args, &out); err != nil {
		t.Fatalf("inventory %s: %v", strings.Join(args, " "), err)
	}
	return out.String()
}

func writeFile(t *testing.T, name string, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// writeLicenceArchive writes an archive with the given list of components, and a licence for zlib.
func writeLicenceArchive(t *testing.T, components string) string {
	t.Helper()
	var archive bytes.Buffer
	zipped := gzip.NewWriter(&archive)
	entries := tar.NewWriter(zipped)
	files := fstest.MapFS{"licenses/components": {Data: []byte(components)}, "licenses/zlib": {Data: []byte("zlib's terms")}}
	if err := errors.Join(entries.AddFS(files), entries.Close(), zipped.Close()); err != nil {
		t.Fatalf("write the archive: %v", err)
	}
	return writeFile(t, "python.tar.gz", archive.Bytes())
}

const zlibRow = "zlib 1.3 pkg:generic/zlib@1.3 https://example.org/zlib\n"

func TestInventoryOfABuild(t *testing.T) {
	testtier.Long(t)
	program := harness.Command(t, "claviger")
	t.Chdir("../..")
	inputs := []string{program, writeLicenceArchive(t, zlibRow),
		"go.mod", "enclave/files/sqlite/go.mod", "clients/typescript/package-lock.json", "deploy/ego/toolchain"}

	licences := mustRun(t, append([]string{"licenses"}, inputs...)...)
	for _, want := range []string{"Mozilla Public License", "The Go Authors", "Fabrice Bellard", "--- NOTICE", "zlib's terms"} {
		if !strings.Contains(licences, want) {
			t.Errorf("the licences lack %q", want)
		}
	}

	document := mustRun(t, append([]string{"sbom"}, inputs...)...)
	var sbom struct {
		Components []struct{ Name, Scope string }
	}
	if err := json.Unmarshal([]byte(document), &sbom); err != nil {
		t.Fatalf("parse the SBOM: %v", err)
	}
	for _, want := range []struct{ Name, Scope string }{
		{"stdlib", "required"}, {"github.com/hashicorp/raft", "required"}, {"quickjs-ng", "required"}, {"zlib", "required"},
		{"github.com/edgelesssys/ego", "optional"}, {"sqlite", "optional"}, {"@hpke/core", "optional"},
	} {
		if !slices.Contains(sbom.Components, want) {
			t.Errorf("the SBOM lacks %+v", want)
		}
	}

	inputs[1] = writeLicenceArchive(t, zlibRow)
	slices.Reverse(inputs)
	if mustRun(t, append([]string{"sbom"}, inputs...)...) != document {
		t.Error("the SBOM depends on the order or the folders of its inputs")
	}
}

func TestIncompleteInputsAreRefused(t *testing.T) {
	testtier.Long(t)
	for want, input := range map[string]string{
		"components is missing":     writeLicenceArchive(t, ""),
		"does not have four fields": writeLicenceArchive(t, "zlib 1.3\n"),
		"licenses/expat is missing": writeLicenceArchive(t, strings.ReplaceAll(zlibRow, "zlib", "expat")),
		"ego-go version":            writeFile(t, "toolchain", []byte("v1.0.0 1.18\n")),
		"could not read Go build":   writeFile(t, "program", []byte("#!/bin/sh\n")),
	} {
		_, err := takeInventory([]string{input})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: the error is %v, want %q", filepath.Base(input), err, want)
		}
	}
	if _, err := readLicences(filepath.Dir(writeFile(t, "license.go", nil))); err == nil {
		t.Error("a module without a licence was accepted")
	}
}

// TestEmbeddedCodeIsListed looks for dependencies with files that suggest code in another language.
func TestEmbeddedCodeIsListed(t *testing.T) {
	testtier.Long(t)
	const format = "{{with .Module}}{{.Path}} {{$.EmbedFiles}} {{$.CFiles}} {{$.CXXFiles}} {{$.SysoFiles}}{{end}}"
	foreignFile := regexp.MustCompile(`\.(wasm|dat|so|a|js|py|c|cc|cpp|syso|gz|zst|zip)[] ]`)
	// These have recorded evidence, and the web page of a test report.
	withoutShippedCode := []string{"github.com/google/go-tdx-guest", "github.com/anishathalye/porcupine"}
	found := 0
	for _, dir := range []string{"../..", "../../enclave/files/sqlite"} {
		lines, err := runGo("list", "-C", dir, "-deps", "-f", format, "./...")
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range lines {
			path, files, _ := strings.Cut(line, " ")
			if strings.HasPrefix(path, ownModule) || slices.Contains(withoutShippedCode, path) || !foreignFile.MatchString(files) {
				continue
			}
			found++
			if !slices.ContainsFunc(embeddedCode, func(e embedded) bool { return e.isIn(path) }) {
				t.Errorf("%s contains %s, but is not in embeddedCode", path, files)
			}
		}
	}
	if found < 2 {
		t.Errorf("the search has found %d packages, want at least those of QuickJS and SQLite", found)
	}
}
