package manual

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const languagesTutorial = "docs/tutorials/sealing-any-language.md"

// tutorialPrograms are the programs that seal a file, by the language of their code blocks.
var tutorialPrograms = map[string]struct{ page, interpreter, file string }{
	"python": {languagesTutorial, "env PYTHONPATH=packages python3", "app.py"},
	"js":     {languagesTutorial, "node", "app.mjs"},
	"java":   {"docs/reference/agent.md", "java", "App.java"},
}

func followSealingInAnyLanguage(r *pageReader) {
	r.installPackages(fromCheckout())
	r.followPage(languagesTutorial)
}

func TestPythonSealsWithThreeCommandsAndTenLines(t *testing.T) {
	t.Parallel()
	page, _, _ := strings.Cut(repo.ReadFile(t, languagesTutorial), "## Open it in Node")
	commands := strings.Count(page, "\n$ ")
	lines := len(regexp.MustCompile(`(?m)^.+$`).FindAllString(markdowntest.First(t, page, "python"), -1))
	t.Logf("%d commands, and %d lines that are not blank", commands, lines)
	if commands > 3 || lines > 10 {
		t.Error("want at most 3 commands and 10 lines")
	}
}

// languagesSite runs the tutorial's programs and a Go program under one policy.
type languagesSite struct {
	*guideSite
	goProgram *guideSealer
	files     []string // each contains its own name
	runs      int
}

// Each of the four languages opens the blobs of all four. One blob of each is from before a rotation, and one from after it. The cluster
// is then restored from a snapshot that lacks that rotation.
func TestLanguagesOpenEachOthersBlobs(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "python3", "node", "java", "ssh-keygen", "script")
	s := newLanguagesSite(t)
	reader := &guideReader{t: t, terminal: s.guideTerminal, clusterID: s.clusterID}
	s.sealInAllLanguages("1.1")
	reader.followSteps(reader.readSteps(recoveryGuide, "Take a snapshot"), nil)
	reader.followSteps(reader.readSteps(rotationGuide, "Create the new version"), nil)
	s.sealInAllLanguages("1.2")
	s.openInAllLanguages()

	s.loseCluster()
	reader.restoreCluster()
	s.wantRefusal(s.inGuest("claviger agent")+" --timeout 3s -- true", "policy closed")
	reader.repairAsApprovers()
	s.openInAllLanguages()

	// The program revokes its own build, and calls until the agent refuses.
	build := s.mustRun("claviger here --machine guest --image orders --kind tdx | grep -o 'TD:.*RTMR2:[0-9a-f]*' | sed -n 1p")
	unseal := callWithPython("unseal/orders <" + s.files[0])
	s.wantRefusal(s.underAgent(fmt.Sprintf("%s && claviger policy revoke %s %s %s && while %[1]s; do sleep 0.2; done; false",
		unseal, guidePolicy, build, approverKeys)), `403.*"denied"`)
	s.wantRefusal(s.underAgent("true"), "policy denied")
}

func newLanguagesSite(t *testing.T) *languagesSite {
	s := &languagesSite{guideSite: newGuideSite(t)}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("\n", &s.transcript)
		}
	})
	s.goProgram = &guideSealer{site: s.guideSite, pin: s.mustRun("claviger policy show %s --pin 2>/dev/null", guidePolicy)}
	for language, program := range tutorialPrograms {
		s.writeFile(program.file, markdowntest.First(t, repo.ReadFile(t, program.page), language))
	}
	s.mustRun("mkdir node_modules packages && cp -R '%s' node_modules/claviger && cp -R '%s' packages",
		harness.Checkout("clients/node"), harness.Checkout("clients/python/claviger"))
	s.mustRun("javac App.java")
	s.secretItem() // the recovery guide expects a journal of the policy's writer
	return s
}

// underAgent returns a command that runs a script under an agent, each time on a new machine.
func (s *languagesSite) underAgent(script string) string {
	s.runs++
	name := fmt.Sprint("script-", s.runs)
	s.writeFile(name, script)
	return fmt.Sprintf("claviger agent --machine vm-%d --image orders --policy %s --timeout 30s -- sh -e %s", s.runs, s.constraint, name)
}

// callWithPython returns a command that prints the status and the body of a refusal. Its additional data is that of the first file.
func callWithPython(route string) string {
	return `python3 -c '
import base64, os, sys, urllib.request
headers = {"X-Vault-Token": os.environ["VAULT_TOKEN"], "Additional-Data": base64.b64encode(b"go-1.1").decode()}
try:
    urllib.request.urlopen(urllib.request.Request(os.environ["VAULT_ADDR"] + "/v1/claviger/" + sys.argv[1], sys.stdin.buffer.read(), headers))
except urllib.error.HTTPError as refusal:
    sys.exit(f"{refusal.code} {refusal.read().decode()}")' ` + route
}

func (s *languagesSite) wantRefusal(command, pattern string) {
	s.t.Helper()
	if output := s.runCommand(command); !output.failed || !regexp.MustCompile(pattern).MatchString(output.text) {
		s.t.Errorf("%s: want a refusal that matches %q, got:\n%s", command, pattern, output.text)
	}
}

func programCommand(language string) string {
	if language == "java" {
		return "java App" // compiled once, because each run of the source takes seconds
	}
	return tutorialPrograms[language].interpreter + " " + tutorialPrograms[language].file
}

func (s *languagesSite) sealInAllLanguages(version string) {
	first := len(s.files)
	s.files = append(s.files, "go-"+version)
	s.withGoKeys(func(ctx context.Context, keys *claviger.Keys) error {
		file := s.files[first]
		blob, err := keys.Seal(ctx, []byte(file), []byte(file))
		s.writeFile(file, string(blob))
		return err
	})
	for language := range tutorialPrograms {
		file := language + "-" + version
		s.mustRun("%s", s.underAgent(programCommand(language)+" "+file+" "+file))
		s.files = append(s.files, file)
	}
	for _, file := range s.files[first:] {
		s.mustRun("claviger key inspect %s | grep '^version  *%s,'", file, version)
	}
}

func (s *languagesSite) openInAllLanguages() {
	for language := range tutorialPrograms {
		script := fmt.Sprintf("for file in %s; do %s $file; done >opened", strings.Join(s.files, " "), programCommand(language))
		if got := s.mustRun("%s 2>/dev/null; cat opened", s.underAgent(script)); got != strings.Join(s.files, "\n") {
			s.t.Errorf("%s has read %q, want %q", language, got, s.files)
		}
	}
	s.withGoKeys(func(ctx context.Context, keys *claviger.Keys) error {
		for _, file := range s.files {
			blob, err := os.ReadFile(filepath.Join(s.dir, file))
			if err != nil {
				return err
			}
			if data, err := keys.Unseal(ctx, blob, []byte(file)); string(data) != file {
				return fmt.Errorf("%s contains %q: %w", file, data, err)
			}
		}
		return nil
	})
}

func (s *languagesSite) withGoKeys(work func(context.Context, *claviger.Keys) error) {
	s.t.Helper()
	if err := s.goProgram.withKeys(func(ctx context.Context, keys *claviger.Keys, _ string) error { return work(ctx, keys) }); err != nil {
		s.t.Fatalf("the Go program: %v", err)
	}
}
