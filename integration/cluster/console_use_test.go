package cluster

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestConsoleNeverHoldsBackAVerdict takes a cluster from weak to healthy, through the loss of a node and of the quorum, to a restore.
// The overview must follow, although the operator has selected a command, and must never blame the network.
func TestConsoleNeverHoldsBackAVerdict(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newConsoleSite(t, "a", "b", "c")
	policy := s.createPolicy("acme/payments", "payments-1")
	s.openConsole("overview")
	s.requestKey(policy, "payments-1", true)
	s.do(`const waits = document.getElementById('waits');
		window.allAdvice = '';
		new MutationObserver(() => { allAdvice += waits.innerText; }).observe(waits, { childList: true, subtree: true });`)

	s.awaitText("#summary", "1 weakness")
	s.awaitText("#weaknesses", "may hold the root secrets")
	s.awaitText("#cluster-tile", "Serving, but weak")
	s.browser.Await(t, `/Release \d/.test(`+textOf("#nodes-tile")+")")
	s.checkLayout("weak")
	s.listMachines()
	s.awaitText("#summary", "Healthy")
	s.checkLayout("healthy")

	selectCommand := "getSelection().selectAllChildren(" + find("#waits pre", "may-stop c") + ")"
	s.Nodes["c"].Kill()
	s.awaitText("#waits", "The cluster has a quorum")
	s.do(selectCommand)
	s.StartNode("c")
	s.awaitText("#summary", "Healthy")
	s.Nodes["c"].Kill()
	s.awaitText("#waits", "The cluster has a quorum")
	s.do(selectCommand)
	s.Nodes["b"].Kill()
	s.awaitText("#waits", "Do not stop any running node")
	s.awaitText("#cluster-tile", "Quorum lost")
	if text := s.text("#waits"); strings.Contains(text, "The cluster has a quorum") {
		t.Errorf("without a quorum, the overview says:\n%s", text)
	}
	s.checkLayout("no-quorum")
	var allAdvice string
	s.browser.MustEval(t, "allAdvice", &allAdvice)
	if strings.Contains(allAdvice, "Check the network") {
		t.Errorf("the overview has blamed the network for a killed node:\n%s", allAdvice)
	}

	s.Nodes["a"].Kill()
	recoverFrom(s.Cluster, "a", "data/a", "--machines", "machines.yaml")
	s.awaitText("#waits", "1 policy is closed")
	s.awaitText("#waits", "acme/payments")
	s.awaitText("#cluster-tile", "Policies closed")
	s.checkLayout("closed")
}

// TestConsoleAddressesNameThingsByTheirIDs follows links to a proposal and to builds, also after their positions have changed.
func TestConsoleAddressesNameThingsByTheirIDs(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newConsoleSite(t, "a")
	s.createPolicy("acme/first", "first-1")
	second := s.createPolicy("acme/second", "worker-1", "worker-2", "worker-3")
	s.requestKey(second, "worker-1", true)
	s.requestKey(second, "worker-2", true)
	s.propose("acme/first", "first-2", "first-2")
	proposal := s.propose("acme/second", "worker-4", "worker-4")
	s.openConsole("overview")

	s.do(find("#waits article", "acme/second") + ".querySelector('a').click()")
	s.awaitText("#policy .selected", "--proposal "+proposal)
	s.do(find("nav a", "Activity") + ".click()")
	s.awaitText("#trails", "worker-2")
	var address string
	s.browser.MustEval(t, find("#trails a", "worker-2")+".href", &address)

	s.run("policy revoke acme/second worker-1 --key alice --key bob")
	s.browser.Visit(t, address, textOf("#policy")+".includes('revoked worker-1')")
	if got := s.text("#policy .selected"); !strings.Contains(got, "worker-2") {
		t.Errorf("after the first entry was revoked, the address of worker-2 selects %q", got)
	}
	s.do(find("#policy table a", "worker-1") + ".click()")
	s.awaitText("#policy .selected", "revoked worker-1")

	s.browser.Visit(t, s.url+"/policies/"+second+"/proposal/"+proposal, textOf("#policy")+".includes('is no longer waiting')")
	s.browser.Visit(t, s.url+"/policies/"+proposal, textOf("#policy")+".includes('The cluster has no policy')")
}

// TestConsoleKeepsTheFilter checks what the filter selects, and that a link and a reload keep it.
func TestConsoleKeepsTheFilter(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newConsoleSite(t, "a")
	policy := s.createPolicy("acme/work", "worker-1", "worker-10")
	s.requestKey(policy, "worker-1", true)
	s.requestKey(policy, "worker-10", true)
	s.requestKey(policy, "stranger", false)
	s.openConsole("activity")

	const events = "#view-activity .events > li"
	s.awaitText(events, "claviger policy allow acme/work")
	s.awaitText(events, "the measurements or the signer of the code (C)")
	s.browser.Await(t, textOf(events)+".split('policy_denied').length === 2") // the refusal appears once
	s.checkLayout("activity")

	awaitOnly := func(build string) {
		t.Helper()
		s.browser.Await(t, fmt.Sprintf("%s === %q", textOf(events+" strong"), build))
	}
	for _, c := range []struct{ typed, want string }{{"C:" + measurementOf("worker-10"), "worker-10"}, {"worker-1", "worker-1"}} {
		s.do("document.getElementById('filter-build').select()")
		s.must(s.browser.Call("Input.insertText", map[string]any{"text": c.typed}, nil))
		awaitOnly(c.want)
	}
	s.do(find("nav a", "Cluster") + ".click()")
	s.awaitText("#cluster", "Node a")
	s.checkLayout("cluster")
	s.do(find("nav a", "Activity") + ".click(); window.isOldPage = true; location.reload()")
	s.browser.Await(t, "!window.isOldPage && document.getElementById('filter-build')?.value === 'worker-1'")
	awaitOnly("worker-1")
}

// TestConsoleShowsTheGatesPlan compares proposals on the page with the output of 'claviger policy approve'.
func TestConsoleShowsTheGatesPlan(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newConsoleSite(t, "a")
	policy := s.createPolicy("acme/payments", "payments-1", "payments-2")
	s.requestKey(policy, "payments-1", true)
	s.requestKey(policy, "payments-2", true)
	s.run("policy revoke acme/payments payments-2 --key alice --key bob")
	s.openConsole("overview")

	for _, c := range []struct {
		command string
		want    []string
	}{
		{"allow acme/payments --name payments-2 C:" + measurementOf("other"), []string{"has been used for OTHER measurements"}},
		{"allow acme/payments --bring-back --name fresh C:" + measurementOf("payments-2"), []string{"is the SAME code", "payments-2 (revoked), proposed as fresh", "--bring-back"}},
		{"revoke acme/payments payments-1", []string{"LOSES access: payments-1"}},
	} {
		proposal := s.field(s.run("policy "+c.command+" --key alice --json"), "statement")
		var plan struct{ Says, Warnings []string }
		s.must(json.Unmarshal([]byte(s.run("policy approve acme/payments --key alice --dry-run --json --proposal", proposal)), &plan))
		want := append(c.want, plan.Says...)
		for _, warning := range plan.Warnings {
			_, text, _ := strings.Cut(warning, ": ") // after its code
			want = append(want, text)
		}

		s.browser.Visit(t, s.url+"/policies/"+policy+"/proposal/"+proposal, fmt.Sprintf("%s.includes(%q)", textOf(".selected"), proposal))
		card := s.text(".selected")
		space := regexp.MustCompile(`\s+`)
		for _, line := range want {
			if !strings.Contains(space.ReplaceAllString(card, ""), space.ReplaceAllString(line, "")) {
				t.Errorf("policy %s: the page lacks %q in:\n%s", c.command, line, card)
			}
		}
		if strings.Contains(card, "No workload has used") {
			t.Errorf("policy %s: the page denies the use of the policy:\n%s", c.command, card)
		}
	}
	s.awaitText("#policy table", "payments-2 (revoked), last on")
	s.checkLayout("proposal")
}

// TestConsoleWorksWithTheKeyboard copies a command and selects a hash without a mouse. An update must not move the focus.
func TestConsoleWorksWithTheKeyboard(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newConsoleSite(t, "a")
	policy := s.createPolicy("acme/work", "worker-1", "worker-2")
	s.requestKey(policy, "worker-1", true)
	s.requestKey(policy, "worker-2", true)
	s.openConsole("overview")
	s.must(s.browser.Call("Emulation.setFocusEmulationEnabled", map[string]any{"enabled": true}, nil))

	s.do("navigator.clipboard.writeText = async (text) => { window.copied = text; };" + find("#nodes-tile a", "Nodes") + ".focus()")
	s.press("Tab")
	s.press("Enter")
	s.browser.Await(t, "window.copied?.startsWith('claviger cluster machines')")

	s.do(find("nav a", "Activity") + ".click()")
	s.awaitText("#trails", "worker-1")
	s.do(find("#trails li", "worker-1") + ".querySelector('.quiet a').focus()") // the line of worker-2 has the same link
	s.requestKey(policy, "stranger", false)
	s.awaitText("#trails", "policy_denied")
	if got := s.text("#trails li:focus-within strong"); got != "worker-1" {
		t.Fatalf("after an update, the focus is in the line of %q, want worker-1", got)
	}
	s.press("Tab")
	s.browser.Await(t, "/^[0-9a-f]{64}$/.test(getSelection().toString())")
}
