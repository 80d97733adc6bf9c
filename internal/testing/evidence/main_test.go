package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
)

const sourcePath = "acme/verifier/abc/test data#1"

var sampleQuote = bytes.Repeat([]byte{4, 0, 2, 0, 0xff, 0xfe, 0xfb}, 31)

func makeFingerprint(data []byte) fingerprint {
	return fingerprint{Size: len(data), SHA256: fmt.Sprintf("%x", sha256.Sum256(data)), Start: fmt.Sprintf("%x", data[:4])}
}

func makeEntry(content []byte) entry {
	return entry{File: "quotes/a.bin", fingerprint: makeFingerprint(content), Repository: "acme/verifier", Commit: "abc", Path: "test data#1"}
}

// serveFile starts a server that has one file, and returns its URL.
func serveFile(t *testing.T, path, content string) string {
	server := httptest.NewServer(http.FileServerFS(fstest.MapFS{path: {Data: []byte(content)}}))
	t.Cleanup(server.Close)
	return server.URL
}

// runWithEntry runs the command with a list of one entry. The repositories are a local server that has the given source.
// An error includes the command's output.
func runWithEntry(t *testing.T, e entry, source string, args ...string) error {
	t.Helper()
	list, err := json.Marshal(e)
	if err != nil {
		t.Fatalf("encode the list: %v", err)
	}
	var output strings.Builder
	args = append([]string{"-repositories", serveFile(t, sourcePath, source)}, args...)
	if err := run(t.Context(), args, list, &output); err != nil {
		return fmt.Errorf("%s%w", &output, err)
	}
	return nil
}

func checkAssembles(t *testing.T, e entry, source string, want []byte) {
	t.Helper()
	dir := t.TempDir()
	if err := runWithEntry(t, e, source, dir); err != nil {
		t.Fatalf("assemble: %v", err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, e.File)); !bytes.Equal(got, want) {
		t.Errorf("assembled file = %q (error: %v), want %q", got, err, want)
	}
}

func TestEvidenceIsFoundInEachEncoding(t *testing.T) {
	for name, source := range map[string]string{
		"whole file":    string(sampleQuote),
		"padded":        "header" + string(sampleQuote) + "\x00\x00",
		"hex":           fmt.Sprintf(`{"quote": "0x%x"}`, sampleQuote),
		"base64url":     "quote: " + base64.URLEncoding.EncodeToString(sampleQuote),
		"hex in base64": base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "%X", sampleQuote)),
		"quoted PEM":    fmt.Sprintf("%q", pem.EncodeToMemory(&pem.Block{Type: "QUOTE", Bytes: sampleQuote})),
		"decimal array": fmt.Sprint(sampleQuote),
		"source code":   fmt.Sprintf("%#v", sampleQuote),
	} {
		t.Run(name, func(t *testing.T) { checkAssembles(t, makeEntry(sampleQuote), source, sampleQuote) })
	}
}

func TestFileIsBuiltFromParts(t *testing.T) {
	const document = `{"id":"TDX"}`
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: sampleQuote})
	want := fmt.Appendf(nil, "%s,%x%s", document, sampleQuote, certificate)
	e := makeEntry(want)
	e.Parts = []part{
		{fingerprint: makeFingerprint([]byte(document))},
		{Text: ","},
		{fingerprint: makeFingerprint(sampleQuote), As: "hex"},
		{fingerprint: makeFingerprint(sampleQuote), As: "pem"},
	}
	checkAssembles(t, e, fmt.Sprintf(`{"signature": "%X", "info": { "id": "TDX" }}`, sampleQuote), want)
}

func TestFailureNamesItsCauseAndWritesNothing(t *testing.T) {
	for _, c := range []struct {
		want  string
		entry entry
		flags []string
	}{
		{errNotInSource.Error(), makeEntry(sampleQuote), nil},
		{errWrongHash.Error(), makeEntry(sampleQuote), []string{"-copy", serveFile(t, "quotes/a.bin", "other")}},
		{"status 404", entry{File: "a", Repository: "acme/deleted", Commit: "abc", Path: "a"}, nil},
		{errNoSource.Error(), entry{File: "cases.json"}, nil},
		{"not a path inside", entry{File: "../a"}, nil},
	} {
		dir := t.TempDir()
		err := runWithEntry(t, c.entry, string(sampleQuote[:100]), append(c.flags, dir)...)
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("assemble: error = %v, want %q", err, c.want)
		}
		if written, _ := os.ReadDir(dir); len(written) > 0 {
			t.Errorf("after %q, the folder has %v, want nothing", c.want, written)
		}
	}
}

func TestDamagedFileIsReportedAndReplacedFromACopy(t *testing.T) {
	dir := t.TempDir()
	e := makeEntry(sampleQuote)
	e.File = "a.bin"
	if err := os.WriteFile(filepath.Join(dir, e.File), sampleQuote[:9], 0o600); err != nil {
		t.Fatalf("write the damaged file: %v", err)
	}
	if err := runWithEntry(t, e, string(sampleQuote), "-verify", dir); err == nil {
		t.Error("-verify accepted or repaired a truncated file, want an error")
	}
	if err := runWithEntry(t, e, "", "-copy", serveFile(t, e.File, string(sampleQuote)), dir); err != nil {
		t.Fatalf("assemble from a copy: %v", err)
	}
	if err := runWithEntry(t, e, "", "-verify", dir); err != nil {
		t.Errorf("verify the replaced file: %v", err)
	}
}

func TestListPinsEveryFile(t *testing.T) {
	entries, err := parseList(listedFiles)
	if len(entries) == 0 {
		t.Fatalf("files.jsonl has no entries (error: %v)", err)
	}
	isCommit := regexp.MustCompile(`^[0-9a-f]{40}$`).MatchString
	seen := map[string]bool{}
	for _, e := range entries {
		switch {
		case seen[e.File]:
			t.Errorf("%s is listed twice", e.File)
		case len(e.SHA256) != 2*sha256.Size:
			t.Errorf("%s: sha256 = %q, want 64 digits", e.File, e.SHA256)
		case e.Repository == "" && e.Note == "":
			t.Errorf("%s has neither a repository nor a note about its origin", e.File)
		case e.Repository != "" && !isCommit(e.Commit):
			t.Errorf("%s: commit = %q, want a full hash", e.File, e.Commit)
		}
		seen[e.File] = true
	}
}
