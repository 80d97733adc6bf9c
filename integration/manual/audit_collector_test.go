package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const auditGuide = "docs/how-to/audit.md"

// --cursor skips the lines that an earlier command has printed. So every command that uses it must append to the collected file.
func TestAuditGuideUsesTheCursorOnlyToCollect(t *testing.T) {
	t.Parallel()
	commands := regexp.MustCompile(`(?m)^\$ .*--cursor.*`).FindAllString(repo.ReadFile(t, auditGuide), -1)
	if len(commands) == 0 {
		t.Fatal("the guide has no command with --cursor")
	}
	for _, command := range commands {
		if !strings.HasSuffix(command, "--json >>shop.jsonl") {
			t.Errorf("this command moves the cursor past lines that shop.jsonl does not get: %s", command)
		}
	}
}

// TestAuditCollectorUnderLogrotate runs the guide's service and its rule under the genuine logrotate. Only the paths and the policy's
// name differ from the page. The test takes the place of systemd: it starts the unit's command, and restarts it on request.
func TestAuditCollectorUnderLogrotate(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "ssh-keygen", "jq", "/usr/sbin/logrotate")
	s := &collectorSite{auditSite: auditSite{newGuideSite(t)}}
	defer func() { t.Log("\n", &s.transcript) }()
	s.page = strings.NewReplacer("/var/lib/shop-audit", s.dir, "/var/log", s.dir, "dev/shop", guidePolicy).Replace(repo.ReadFile(t, auditGuide))
	s.mustRun("chmod 700 .") // logrotate skips a folder that others can write
	s.mustRun("claviger audit grant %s --key alice --out shop.grant", guidePolicy)
	s.startService()
	s.releaseKey()
	s.awaitCollected()

	s.writeFile("rule", markdowntest.First(t, s.findOnPage("(?s)logrotate.d/shop-audit`:\n\n(.*)"), "text"))
	s.mustRun("mkdir fake; mkfifo restarted")
	s.writeFile("fake/systemctl", fmt.Sprintf("#!/bin/sh\necho systemctl \"$@\"\nread -r done <'%s/restarted'\n", s.dir))
	s.mustRun("chmod +x fake/systemctl")
	s.rotateByGuide(func() {
		if code := s.service.Stop(t); code != 0 {
			t.Errorf("after SIGTERM the service's exit code = %d, want 0", code)
		}
	})
	s.rotateByGuide(s.releaseIntoRotatedFile) // a line arrives before the restart

	// This rule is not the guide's. It compresses at once, and restarts nothing.
	s.writeFile("rule", s.dir+"/shop.jsonl {\nrotate 9\ncreate\ncompress\ndateext\n}\n")
	s.mustRun(forceRotation)
	s.releaseIntoRotatedFile()
	s.startService()
	s.awaitCollected()

	s.mustRun("test -s shop.jsonl.2.gz; claviger log publish published")
	report := s.mustRun("%s", s.findOnPage(`(?m)^\$ (gzip .* audit verify .*)`))
	if want := fmt.Sprintf("numbers 1 to %d\n", s.releases); !strings.Contains(report, want) {
		t.Errorf("the report on all files lacks %q:\n%s", want, report)
	}
	if answer := s.mustRun("%s", s.findOnPage(`(?m)^\$ (gzip .* jq .*)`)); strings.Count(answer, "released") < s.releases {
		t.Errorf("the guide's query finds fewer than %d key releases:\n%s", s.releases, answer)
	}
}

const forceRotation = "/usr/sbin/logrotate --force --state logrotate.state rule"

// collectorSite runs the collector of the audit guide.
type collectorSite struct {
	auditSite
	page     string
	service  *processtest.Process
	releases int
}

// findOnPage searches the guide for a regular expression, and returns its first capture group.
func (s *collectorSite) findOnPage(pattern string) string {
	s.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(s.page)
	if match == nil {
		s.t.Fatalf("%s has nothing that matches %q", auditGuide, pattern)
	}
	return match[1]
}

func (s *collectorSite) startService() {
	command := fmt.Sprintf("cd %s; exec %s >>%s",
		s.findOnPage(`WorkingDirectory=(.*)`), s.findOnPage(`ExecStart=(.*)`), s.findOnPage(`StandardOutput=append:(.*)`))
	s.service = harness.Start(s.t, "the collector", s.newCommand(s.t.Context(), command))
}

func (s *collectorSite) releaseKey() {
	s.mustRun("%s --kind tdx --name db --purpose raw/16 >/dev/null", s.inGuest("claviger key derive"))
	s.releases++
}

// awaitCollected waits until the current file has the last key release, and the cursor has passed it.
func (s *collectorSite) awaitCollected() {
	s.t.Helper()
	want := fmt.Sprintf(`"number":%d`, s.releases)
	for _, name := range []string{"shop.jsonl", "shop.cursor"} {
		harness.Eventually(s.t, func() error {
			text, err := os.ReadFile(filepath.Join(s.dir, name))
			if err == nil && !strings.Contains(string(text), want) {
				return fmt.Errorf("%s lacks %s. The service says: %s", name, want, s.service.Output())
			}
			return err
		})
	}
}

// rotateByGuide runs logrotate, and calls endService when the rule asks for a restart.
func (s *collectorSite) rotateByGuide(endService func()) {
	unit := s.findOnPage("/etc/systemd/system/(.*)`:")
	logrotate := s.startServer(`env PATH="$PWD/fake:$PATH" `+forceRotation, "systemctl try-restart "+unit)
	endService()
	s.startService()
	s.mustRun("echo >restarted")
	if err := logrotate.Wait(); err != nil {
		s.t.Fatalf("logrotate: %v\n%s", err, logrotate.Output())
	}
	s.releaseKey()
	s.awaitCollected()
}

// releaseIntoRotatedFile releases a key after the service's output file has been rotated. The service must notice that, and fail.
func (s *collectorSite) releaseIntoRotatedFile() {
	s.releaseKey()
	s.requireNoError(s.service.Await(harness.Timeout, "deleted or renamed"))
	if err := s.service.Wait(); err == nil {
		s.t.Fatal("the service has ended with code 0, so Restart=on-failure would not restart it")
	}
}
