package docker

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// observerTimeout only ends the wait for observers that never finish. The worker needs about a minute.
const observerTimeout = 3 * time.Minute

// namedDifferences has the observers that see something else in a guest, each with the warning that must say so.
var namedDifferences = map[string]string{
	"ping": "services.ping.healthcheck: BusyBox's ping may fail",
	"sudo": "services.sudo.image: /usr/bin/sudo cannot make the user app root",
}

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// TestServicesObserveWhatTheyDoUnderDocker runs the project twice on each side. In between, a page changes, but keeps its size.
func TestServicesObserveWhatTheyDoUnderDocker(t *testing.T) {
	testtier.Release(t)
	debianFolder := os.Getenv("CLAVIGER_DOCKER")
	if debianFolder == "" {
		t.Skip("the step docker of .ci/release runs this test")
	}
	debianFolder, err := filepath.Abs(debianFolder)
	must(t, err)
	mustRun(t, exec.Command("testdata/install", debianFolder))
	f := newFixture(t, debianFolder)
	docker := newDockerSide(t, f)
	guest := newGuestSide(t, f)

	for i, round := range []string{"first start", "update"} {
		for _, project := range []string{docker.project, guest.project} {
			writeFile(t, filepath.Join(project, "site/index.html"), fmt.Sprintf("<script src=app-%d.js></script>\n", i))
		}
		want := observe(t, docker)
		docker.stop()
		got := observe(t, guest)
		for _, service := range listObservers(t) {
			reports := guest.readReports(service)
			t.Run(round+"/"+service, func(t *testing.T) {
				compareOutput(t, service, got[service], want[service], guest.warnings)
				if t.Failed() {
					t.Logf("the launcher has reported:\n%s", reports)
				}
			})
		}
		if reports := guest.readReports("crash"); !strings.Contains(reports, "exited with code 3") {
			t.Errorf("%s: the reports about the crash lack its exit code:\n%s", round, reports)
		}
		guest.stop()
	}
}

func listObservers(t *testing.T) []string {
	scripts, err := os.ReadDir("testdata/shop/checks")
	must(t, err)
	var services []string
	for _, script := range scripts {
		if script.Name() != "lib.sh" {
			services = append(services, script.Name())
		}
	}
	return services
}

func hasFinished(output string) bool { return strings.HasSuffix(output, "finished\n") }

// observe starts the project, and returns the output of each observer. It reads them all again when the slowest has finished, so
// that a repeated job shows.
func observe(t *testing.T, s side) map[string]string {
	s.start()
	deadline := time.Now().Add(observerTimeout)
	for _, service := range listObservers(t) {
		for !hasFinished(s.readOutput(service)) && time.Now().Before(deadline) {
			time.Sleep(time.Second)
		}
	}
	outputs := map[string]string{}
	for _, service := range listObservers(t) {
		outputs[service] = s.readOutput(service)
	}
	return outputs
}

func compareOutput(t *testing.T, service, guest, docker, warnings string) {
	if !hasFinished(docker) || strings.Contains(docker, "FAILED") {
		t.Fatalf("the observer does not work under Docker:\n%s", shorten(docker))
	}
	t.Logf("under Docker:\n%s", shorten(docker))
	warning, isKnown := namedDifferences[service]
	switch {
	case guest == docker && isKnown:
		t.Errorf("there is no difference any more, so remove the warning %q", warning)
	case guest != docker && !isKnown:
		t.Errorf("in the guest:\n%s", shorten(guest))
	case guest != docker && !strings.Contains(warnings, warning):
		t.Errorf("'guest check' does not say %q, although the guest has:\n%s", warning, shorten(guest))
	}
}

// shorten keeps the end of a long output.
func shorten(output string) string {
	const maxLines, keptLines = 40, 3
	lines := slices.Collect(strings.Lines(output))
	if len(lines) <= maxLines {
		return output
	}
	return fmt.Sprintf("(%d lines)\n%s", len(lines)-keptLines, strings.Join(lines[len(lines)-keptLines:], ""))
}
