package manual

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var filesPictures = flag.String("files.pictures", "", "write pictures of the page of examples/files into this directory")

// TestFilesExample runs the commands of examples/files/README.md. Then two users share a file on the example's web page in Chromium.
func TestFilesExample(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "jq", "openssl")
	dir, host, run := startDevBesideCheckout(t)
	out := run(markdowntest.Script(repo.ReadFile(t, "examples/files/README.md")))
	if !strings.Contains(out, "5 passed, 0 failed") || !strings.HasSuffix(out, "the same\nthere is no such file, or it is not shared with you\n") {
		t.Errorf("want 5 passed tests, an identical download and then a refusal, got:\n%s", out)
	}

	shelltest.NeedPrograms(t, "chromium")
	browsertest.NeedPackages(t)
	site := t.TempDir()
	if err := os.CopyFS(site, os.DirFS("../../examples/files/page")); err != nil {
		t.Fatal(err)
	}
	browsertest.Bundle(t, "../../examples/files/page/page.ts", filepath.Join(site, "page.js"))
	setting := markdowntest.First(t, repo.ReadFile(t, "examples/files/README.md"), "bash")
	setting, _, _ = strings.Cut(setting, "setting.json\n")
	run(texttest.ReplaceOnce(t, setting, "http://127.0.0.1:7401", host, "../claviger/examples/files/page", site) + "setting.json")
	server := httptest.NewServer(http.FileServer(http.Dir(site)))
	defer server.Close()
	b, err := browsertest.Open(t.Context(), t)
	if err == nil {
		err = b.Call("Page.setDownloadBehavior", map[string]any{"behavior": "deny"}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	photo, err := os.ReadFile(filepath.Join(dir, "photo"))
	if err != nil {
		t.Fatal(err)
	}
	useFilesPage(t, b, server.URL, filepath.Join(dir, "photo"), fmt.Sprintf("%x", sha256.Sum256(photo)))
}

// useFilesPage has Ada upload a file and share it with Bob, who downloads it. After she revokes his access, he no longer sees it. The
// function also checks that the page fits narrow screens.
func useFilesPage(t *testing.T, b *browsertest.Browser, site, file, digest string) {
	// act runs a script, and waits until the page's status line matches a JavaScript regular expression.
	act := func(script, status string) {
		t.Helper()
		b.MustEval(t, "var $ = (s) => document.querySelector(s); $('#status').textContent = '…';"+script, nil)
		b.Await(t, fmt.Sprintf("!$('#refresh').disabled && %s.test($('#status').textContent)", status))
	}
	visits := 0
	enter := func(secret string) (address string) {
		t.Helper()
		visits++
		b.Visit(t, fmt.Sprint(site, "/?", visits), fmt.Sprintf("location.search === '?%d' && document.body.dataset.ready", visits))
		act(secret+"; $('#enter button').click()", "/^$/")
		b.MustEval(t, "$('#address').textContent", &address)
		return address
	}
	ada, bob := "$('#secret').value = 'a'.repeat(64)", "$('#secret').value = 'b'.repeat(64)"
	newcomer, bobsAddress := enter("$('#new').click()"), enter(bob)

	enter(ada)
	var input struct{ Result struct{ ObjectID string } }
	err := b.Call("Runtime.evaluate", map[string]any{"expression": "$('#upload')"}, &input)
	if err == nil {
		err = b.Call("DOM.setFileInputFiles", map[string]any{"objectId": input.Result.ObjectID, "files": []string{file}}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.Await(t, "$('#status').textContent === 'photo is stored.'")
	for _, reader := range []string{bobsAddress, newcomer} {
		act("$('.file input').value = '"+reader+"'; $('.file form button').click()", "/is shared/")
	}
	for _, view := range []struct {
		width  int
		scheme string
	}{{320, "dark"}, {375, "light"}, {900, "light"}} {
		var width int
		err := b.SetScreen(view.width, 800, view.scheme)
		b.MustEval(t, "document.documentElement.scrollWidth", &width)
		if err == nil && *filesPictures != "" {
			err = b.SaveScreenshot(filepath.Join(*filesPictures, fmt.Sprintf("files-%d.png", view.width)))
		}
		if err != nil || width > view.width {
			t.Errorf("the page is %d pixels wide, want at most the window's %d (error: %v)", width, view.width, err)
		}
	}

	enter(bob)
	act("var saved; document.createElement = () => ({ click() { saved = this.href; } }); $('.download').click()", "/is downloaded/")
	var got string
	b.MustEval(t, `fetch(saved).then((r) => r.arrayBuffer()).then((bytes) => crypto.subtle.digest('SHA-256', bytes)).then(
		(hash) => Array.from(new Uint8Array(hash), (b) => b.toString(16).padStart(2, '0')).join(''))`, &got)
	if got != digest {
		t.Errorf("SHA-256 of Bob's download = %s, want %s", got, digest)
	}

	enter(ada)
	act("$('.file li button').click()", "/taken back/")
	enter(bob)
	b.Await(t, "$('.file') === null && !$('#none').hidden")
}

// TestAgeExample runs the commands of examples/age/README.md. Then it checks that a minor, a stolen credential and an answer to another
// question are refused, and that a question without a date works. The date of birth must never appear in the output.
func TestAgeExample(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	_, _, run := startDevBesideCheckout(t)
	// Compiling the module is slow while other tests run, so the deployment gets a longer timeout.
	out := run(texttest.ReplaceOnce(t, markdowntest.Script(repo.ReadFile(t, "examples/age/README.md")), "fn deploy", "fn deploy --timeout 5m") + `
prove() { ./age present "$1" "$2" question.json shop.example 18 | claviger fn call --dir proofs prove --args - 2>&1; }
./age issue issuer.key holder.pub 2090-01-01 2099-12-31 >minor.json
if prove holder.key minor.json; then exit 1; fi
./age key thief.key >/dev/null
if prove thief.key credential.json; then exit 1; fi

./age ask shop.example 18 | sed 's/,"date":"[^"]*"//' >question.json
if ./age check answer.json question.json function.pub issuer.pub; then exit 1; fi
prove holder.key credential.json >answer.json
./age check answer.json question.json function.pub issuer.pub
`)
	for words, want := range map[string]int{
		`"at_least":18,"date":"`: 1, `"at_least":18},"issuer":"`: 1, "not 18 years old": 1, "another holder": 1, "for another question": 1, "1990-": 0,
	} {
		if strings.Count(out, words) != want {
			t.Errorf("want %s %d times:\n%s", words, want, out)
		}
	}
}
