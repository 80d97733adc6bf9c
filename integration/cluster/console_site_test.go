package cluster

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
)

// consoleSite is a cluster with the team acme, whose approvers are alice and bob, and a browser for alice's console.
type consoleSite struct {
	*testcluster.Cluster
	t       *testing.T
	browser *browsertest.Browser
	url     string // of the console, with its secret
}

func newConsoleSite(t *testing.T, slots ...string) *consoleSite {
	t.Helper()
	shelltest.NeedPrograms(t, "chromium", "ssh-keygen")
	s := &consoleSite{Cluster: testcluster.New(t), t: t}
	s.StartNode(slots[0], "--genesis")
	for _, slot := range slots[1:] {
		s.StartNode(slot)
	}
	s.AwaitVoters(len(slots))
	shelltest.Run(t, s.Dir, "for name in alice bob; do ssh-keygen -q -t ed25519 -N '' -C $name -f $name; done")
	s.run("cluster team acme --member alice.pub --key operator.key")
	return s
}

// run runs claviger with arguments that are separated by spaces, followed by more.
func (s *consoleSite) run(args string, more ...string) string {
	s.t.Helper()
	return s.Claviger(append(append(strings.Fields(args), more...), "--sim", "world.json")...)
}

// createPolicy returns the id of a new policy that needs both approvers. It allows a build for each image, under the image's name.
func (s *consoleSite) createPolicy(name string, images ...string) string {
	s.t.Helper()
	var entries []string
	for _, image := range images {
		entries = append(entries, fmt.Sprintf("{name: %s, sgx: {enclave: %q}}", image, measurementOf(image)))
	}
	keyOf := func(who string) string {
		return strings.TrimSpace(texttest.ReadFile(s.t, filepath.Join(s.Dir, who+".pub")))
	}
	s.WriteFile("policy.yaml", fmt.Sprintf("policy: %s\nallow: [%s]\napprovers: {threshold: 2, keys: [%q, %q]}\n",
		name, strings.Join(entries, ", "), keyOf("alice"), keyOf("bob")))
	return s.field(s.run("policy propose policy.yaml --key alice --json"), "policy")
}

// propose lets alice propose the build of an image under a name, and returns the proposal's hash.
func (s *consoleSite) propose(policy, image, name string) string {
	s.t.Helper()
	return s.field(s.run("policy allow --key alice --json --name", name, policy, "C:"+measurementOf(image)), "statement")
}

// field returns the first hash with a name in a command's JSON.
func (s *consoleSite) field(output, name string) string {
	s.t.Helper()
	found := regexp.MustCompile(`"` + name + `":"([0-9a-f]{64})"`).FindStringSubmatch(output)
	if found == nil {
		s.t.Fatalf("no %s in %s", name, output)
	}
	return found[1]
}

func measurementOf(image string) string { return fmt.Sprintf("%x", sim.App(image).MREnclave()) }

// requestKey lets the build of an image ask for a key of a policy. The test fails unless the outcome is as expected.
func (s *consoleSite) requestKey(policyID, image string, wantKey bool) {
	s.t.Helper()
	r := s.Run("claviger", "key", "derive", "--sim", "world.json", "--machine", "laptop", "--image", image,
		"--name", "db", "--purpose", "aes-256", "--policy", "POLICY:"+policyID)
	if (r.Code == 0) != wantKey {
		s.t.Fatalf("%s asks for a key: exit code %d, want a key: %v\n%s", image, r.Code, wantKey, r.Stderr)
	}
}

// openConsole starts the console, and opens a view or an item in a desktop browser.
func (s *consoleSite) openConsole(target string) {
	s.t.Helper()
	flags := []string{"--team", "acme", "--key", "alice"}
	for slot := range s.Nodes {
		flags = append(flags, "--node", "http://"+texttest.ReadSetting(s.t, filepath.Join(s.Dir, slot+".yaml"), "admin: "))
	}
	s.url = s.StartConsoleWith(flags...)
	var err error
	s.browser, err = browsertest.Open(s.t.Context(), s.t)
	s.must(err)
	s.must(s.browser.SetScreen(1280, 900, "light"))
	s.browser.Visit(s.t, s.url+"/"+target, "document.body?.dataset.ready")
}

func (s *consoleSite) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// textOf returns JavaScript for the visible text of all elements that match a selector.
func textOf(selector string) string {
	return fmt.Sprintf(`[...document.querySelectorAll(%q)].map((e) => e.innerText).join('\n')`, selector)
}

func (s *consoleSite) text(selector string) (text string) {
	s.t.Helper()
	s.browser.MustEval(s.t, textOf(selector), &text)
	return text
}

func (s *consoleSite) awaitText(selector, text string) {
	s.t.Helper()
	s.browser.Await(s.t, fmt.Sprintf("%s.includes(%q)", textOf(selector), text))
}

// find returns JavaScript for the first visible element that matches a selector and contains a text.
func find(selector, text string) string {
	return fmt.Sprintf("[...document.querySelectorAll(%q)].find((e) => e.checkVisibility() && e.innerText.includes(%q))", selector, text)
}

// do runs JavaScript for its effect.
func (s *consoleSite) do(script string) {
	s.t.Helper()
	s.browser.MustEval(s.t, "{"+script+"}; null", nil)
}

// press presses the key Tab or Enter.
func (s *consoleSite) press(key string) {
	s.t.Helper()
	event := map[string]any{"type": "keyDown", "key": key, "windowsVirtualKeyCode": '\t'}
	if key == "Enter" {
		event["windowsVirtualKeyCode"], event["text"] = '\r', "\r"
	}
	s.must(s.browser.Call("Input.dispatchKeyEvent", event, nil))
	s.must(s.browser.Call("Input.dispatchKeyEvent", map[string]any{"type": "keyUp", "key": key}, nil))
}

// listMachines lists the nodes' machines, for nodes and for workloads. It also writes the lists to machines.yaml.
func (s *consoleSite) listMachines() {
	s.t.Helper()
	var status struct {
		Members []struct {
			Machine string `json:"platform_id"`
		}
	}
	s.must(json.Unmarshal([]byte(s.run("cluster status --json")), &status))
	var ids []string
	for _, m := range status.Members {
		ids = append(ids, m.Machine)
	}
	list := strings.Join(ids, ",")
	s.run("cluster machines --key operator.key --nodes", list, "--workloads", list)
	s.WriteFile("machines.yaml", fmt.Sprintf("machines: {nodes: [%s], workloads: [%[1]s]}\n", list))
}

// checkLayout fails if the view scrolls sideways on a small phone. If $CLAVIGER_SCREENSHOTS names a folder, it saves pictures there.
func (s *consoleSite) checkLayout(name string) {
	s.t.Helper()
	for _, width := range []int{320, 390, 1280} {
		s.must(s.browser.SetScreen(width, 900, "light"))
		var page struct{ Width, Height int }
		s.browser.MustEval(s.t, "({width: document.documentElement.scrollWidth, height: document.body.offsetHeight})", &page)
		if page.Width > width {
			s.t.Errorf("%s: in a window of %d pixels, the page is %d wide", name, width, page.Width)
		}
		if dir := os.Getenv("CLAVIGER_SCREENSHOTS"); dir != "" && width > 320 {
			s.must(s.browser.SetScreen(width, page.Height, "light"))
			s.must(s.browser.SaveScreenshot(filepath.Join(dir, fmt.Sprintf("%s-%d.png", name, width))))
		}
	}
}
