package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// hostileMarkup is an HTML injection that the tests put into names. The console must show it as text.
const hostileMarkup = `<img src=x onerror=document.title=1>`

// consoleScript starts a cluster with a pending policy change, a function host and the console. The test replaces NAME with an approver's
// name, OTHERS with more flags, and LOOK with the URL of a test server. The script posts the console's URL to that server, which checks the
// page before it responds.
const consoleScript = `
ssh-keygen -q -t ed25519 -N '' -C 'NAME' -f alice
ssh-keygen -q -t ed25519 -N '' -C bob -f bob
export CLAVIGER_SIM=claviger-dev/world.json
claviger dev --functions 127.0.0.1:0 --public 127.0.0.1:0 >dev.log & dev=$!
until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done
mkdir functions
cat >fn.yaml <<END
listen: {api: 127.0.0.1:0, admin: 127.0.0.1:0}
data: functions
cluster: claviger-dev/cluster.json
open_to_any_owner: true
sim: {world: claviger-dev/world.json, machine: fn-1}
END
claviger-fn-sim fn.yaml 2>fn.log & fn=$!
claviger cluster team acme --member alice.pub --key claviger-dev/dev-operator.key
claviger sim quote --machine laptop --image orders --image-version 1 --signer acme --prod 3 --svn 1 --out quote.bin
claviger policy new acme/orders --approver alice.pub --approver bob.pub --threshold 2 --signer --from-quote quote.bin >orders.yaml
claviger policy propose orders.yaml --key alice
claviger key derive --machine laptop --image orders --image-version 1 --signer acme --prod 3 --svn 1 --name db --purpose aes-256 \
	--policy "$(claviger policy show acme/orders --constraint)"
claviger key derive --machine laptop --image other --name db --purpose aes-256 --policy "$(claviger policy show acme/orders --constraint)" && exit 1
sed 's/min_svn: 1/min_svn: 2/' orders.yaml >raised.yaml
claviger policy propose raised.yaml --key alice
until grep -q 'msg=ready' fn.log; do kill -0 $fn; sleep 0.1; done
listens() { grep -o " $1=127[0-9.:]*" fn.log | cut -d= -f2; }
claviger fn init passwords --host "http://$(listens api)"
claviger fn deploy --dir passwords
claviger fn call --dir passwords add '"my long token"' '"example.org"' '"ada"' '"hunter2"'
claviger console --team acme --key alice --functions "http://$(listens admin)" OTHERS --deployment passwords/deployment.json >console.log & console=$!
until grep -q http console.log; do kill -0 $console; sleep 0.1; done
curl -sS --data "$(grep -o 'http://.*' console.log)" LOOK
kill $console $fn $dev
`

// TestConsole opens 'claviger console' in Chromium, at phone and desktop sizes. The page must show the cluster, the function hosts, a
// pending policy change, and the workloads that would lose access. Text from users and hosts must never become markup.
func TestConsole(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, program := range []string{"chromium", "ssh-keygen", "curl"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(program + " is not installed")
		}
	}
	save := os.Getenv("CLAVIGER_SCREENSHOT") // for docs/how-to/monitoring.md
	other := httptest.NewServer(http.HandlerFunc(hostileHost))
	defer other.Close()
	checked := false
	checker := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		url, err := io.ReadAll(r.Body)
		if err == nil {
			err = checkConsolePage(r.Context(), t, string(url), save)
		}
		if err != nil {
			t.Error(err)
		}
		checked = true
	}))
	defer checker.Close()
	name, others := hostileMarkup, "--functions "+other.URL
	if save != "" {
		name, others = "alice", ""
	}
	shelltest.Run(t, t.TempDir(), strings.NewReplacer("NAME", name, "OTHERS", others, "LOOK", checker.URL).Replace(consoleScript))
	if !checked {
		t.Error("the script did not trigger the check of the page")
	}
}

// TestConsoleInAnOutage stops a function host's database, and then a quorum of the nodes. Each time, the console must show the root cause
// alone, without its consequences.
func TestConsoleInAnOutage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("chromium"); err != nil {
		t.Skip("chromium is not installed")
	}
	database := postgrestest.Start(t)
	w := testcluster.New(t)
	for _, flags := range [][]string{{"a", "--genesis"}, {"b"}, {"c"}} {
		w.StartNode(flags[0], flags[1:]...)
	}
	file := filepath.Join(w.Dir, "fn.yaml")
	raw, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, fmt.Appendf(raw, "\nstore: %q\n", database.URL()), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	w.StartDaemon("msg=ready", "claviger-fn-sim", "fn.yaml")
	w.AwaitVoters(3)
	admin := texttest.ReadSetting(t, file, "admin: ")
	url := w.StartConsole(admin)
	b, err := browsertest.Open(t.Context(), t)
	if err == nil {
		err = b.SetScreen(360, 740, "dark")
	}
	if err == nil {
		err = b.Call("Page.navigate", map[string]any{"url": url}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	// awaitCause waits until the page shows at most one cause, and that cause or the summary contains all these texts.
	awaitCause := func(texts ...string) {
		t.Helper()
		wanted, err := json.Marshal(texts)
		if err == nil {
			err = b.Eval(`new Promise((done) => {
				const look = () => {
					const waits = [...document.querySelectorAll('#summary, #waits article')].map((e) => e.innerText);
					`+string(wanted)+`.every((text) => waits.at(-1)?.includes(text)) && waits.length < 3 ? done() : setTimeout(look, 100);
				};
				look();
			})`, nil)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	awaitCause("1 weakness.") // the cluster lists no machines
	database.Stop(t)
	awaitCause("Function hosts cannot use the database.", "function host "+admin, "pg_isready")
	w.Nodes["b"].Kill()
	w.Nodes["c"].Kill()
	awaitCause("The cluster has lost its quorum.", "No answer from b, c.", "function host "+admin, "claviger cluster status")
	if dir := os.Getenv("CLAVIGER_SCREENSHOTS"); dir != "" {
		_ = b.SaveScreenshot(filepath.Join(dir, "outage.png"))
	}
}

// TestConsoleIsNotHealthyWhileAPassphraseIsPending simulates a console command that waits for a key's passphrase, so that the request for
// policies hangs. The page must mark the policies as outdated and explain why, and its summary must not say "Healthy".
func TestConsoleIsNotHealthyWhileAPassphraseIsPending(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("chromium"); err != nil {
		t.Skip("chromium is not installed")
	}
	files := http.FileServer(http.Dir("../../cmd/claviger/internal/console/console"))
	var gone atomic.Bool
	page := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if gone.Load() {
			panic(http.ErrAbortHandler)
		}
		switch r.URL.Path {
		case "/data/policies":
			<-r.Context().Done()
		case "/data/cluster":
			_, _ = io.WriteString(w, `{"name": "test", "health": [], "operators": [], "cluster": {"verdict": {}, "cluster_id": "00", "log_size": 0, "members": [], "node_policy": []}}`)
		case "/data/functions":
			_, _ = io.WriteString(w, `{"hosts": [], "projects": [], "refusals": []}`)
		case "/data/waits":
			_, _ = io.WriteString(w, `{"waits": [], "weaknesses": []}`)
		default:
			files.ServeHTTP(w, r)
		}
	}))
	defer page.Close()
	b, err := browsertest.Open(t.Context(), t)
	if err != nil {
		t.Fatal(err)
	}
	defer page.CloseClientConnections()
	var notice string
	err = errors.Join(b.Call("Page.enable", map[string]any{}, nil),
		b.Call("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `const later = setTimeout; window.setTimeout = (f, ms) => later(f, ms / 100)`}, nil),
		b.Call("Page.navigate", map[string]any{"url": page.URL + "/#secret"}, nil),
		b.Eval(`new Promise((done) => {
			const look = () => document.getElementById('policies')?.dataset.old ? done(document.getElementById('policies').dataset.old) : setTimeout(look, 5000);
			look();
		})`, &notice))
	if err != nil || !strings.Contains(notice, "may ask for your key") {
		t.Errorf("the policies are marked with %q (error %v), want a hint about the key prompt", notice, err)
	}
	var summary string
	b.MustEval(t, "document.getElementById('summary').textContent", &summary)
	if strings.HasPrefix(summary, "Healthy") {
		t.Errorf("the summary is %q although the policies are unknown", summary)
	}
	// When the command exits, the page must replace its last summary with "No answer".
	gone.Store(true)
	err = b.Eval(`new Promise((done) => {
		const look = () => document.getElementById('summary').textContent.startsWith('No answer') ? done() : setTimeout(look, 5000);
		look();
	})`, nil)
	if err != nil {
		t.Error(err)
	}
}

// hostileHost serves the status of a malicious function host, with markup, overlong texts, and the names of JavaScript's built-in
// properties.
func hostileHost(w http.ResponseWriter, _ *http.Request) {
	long := strings.Repeat("w", 300)
	_ = json.NewEncoder(w).Encode(functions.Status{
		Now: time.Now(), Reason: "reason " + hostileMarkup + long, Missing: "missing " + hostileMarkup, Release: long, Address: "javascript:alert(1)",
		Calls: functions.CallStatus{Outcomes: map[string]int{"outcome " + hostileMarkup: 3}, Longest: []functions.RunningCall{{Project: long, Function: "function " + hostileMarkup, Millis: 1e9}}},
		Projects: []functions.ProjectStatus{
			{ID: "id " + hostileMarkup, Calls: 3, Refused: 3, Refusal: client.Code("refusal " + hostileMarkup), RefusedAt: time.Now()}, {ID: "constructor"}, {ID: "__proto__"},
		},
	})
}

// visitViews is JavaScript that opens each view, ending at the overview. It returns their text, the largest horizontal overflow in pixels,
// and the controls that are less than 44 pixels high.
const visitViews = `(async () => {
	const until = async (test) => { while (!test()) await new Promise((later) => setTimeout(later, 50)); };
	await until(() => document.body?.dataset.ready);
	const page = { wide: 0, text: '', small: [] };
	for (const tab of [...document.querySelectorAll('nav a')].reverse()) {
		tab.click();
		await until(() => tab.ariaCurrent && document.querySelector('#policy h2'));
		page.wide = Math.max(page.wide, document.documentElement.scrollWidth - innerWidth);
		page.text += document.body.innerText;
		page.small.push(...[...document.querySelectorAll('nav a, button, input, summary')].filter((e) => e.checkVisibility() && e.getBoundingClientRect().height < 44).map((e) => e.outerHTML));
	}
	return { ...page, images: document.images.length, title: document.title };
})()`

// checkConsolePage checks the page at two phone sizes and one desktop size. If save is not empty, it writes a screenshot to that file.
func checkConsolePage(ctx context.Context, t *testing.T, url, save string) error {
	b, err := browsertest.Open(ctx, t)
	if err != nil {
		return err
	}
	for _, window := range []struct {
		width, height int
		scheme        string
	}{{320, 640, "dark"}, {360, 740, "light"}, {1100, 920, "light"}} {
		if err := b.SetScreen(window.width, window.height, window.scheme); err != nil {
			return err
		}
		if err := b.Call("Page.navigate", map[string]any{"url": url[:strings.Index(url, "#")] + "?" + window.scheme + url[strings.Index(url, "#"):]}, nil); err != nil {
			return err
		}
		var page struct {
			Wide, Images int
			Title, Text  string
			Small        []string
		}
		if err := b.Eval(visitViews, &page); err != nil {
			return err
		}
		if page.Wide > 0 {
			t.Errorf("in a window of %d pixels the page is %d wider", window.width, page.Wide)
		}
		if len(page.Small) > 0 && window.width < 600 {
			t.Errorf("these controls are too small for a touch screen, want a height of 44 pixels: %q", page.Small)
		}
		want := []string{"Simulated.", "3 of 3 nodes answer", "Keys, secrets and certificates", "db key, policy acme/orders", "policy_denied", "days left", "passwords", "Team acme",
			"Refused build: C:", "Waiting: change", "LOSES access", "want ISVSVN of at least 2, got ISVSVN 1",
			"A revocation in the policy acme/orders needs 1 more signature", "It can be signed by bob", "answered in the last ten minutes"}
		if save == "" {
			want = append(want, hostileMarkup, `says: "reason `+hostileMarkup, "missing "+hostileMarkup, "outcome "+hostileMarkup, "function "+hostileMarkup, "id "+hostileMarkup, "refusal "+hostileMarkup, "1 of 2 hosts are ready", "__proto__")
		}
		for _, w := range want {
			if !strings.Contains(page.Text, w) {
				t.Errorf("the page does not show %q", w)
			}
		}
		if page.Images != 0 || page.Title != "Overview · Claviger" {
			t.Errorf("names have become markup: %d images, the title %q", page.Images, page.Title)
		}
		if t.Failed() {
			t.Logf("in a window of %d pixels: %s", window.width, page.Text)
			break
		}
	}
	if dir := os.Getenv("CLAVIGER_SCREENSHOTS"); dir != "" {
		_ = b.SaveScreenshot(filepath.Join(dir, "real.png"))
	}
	if save != "" {
		return b.SaveScreenshot(save)
	}
	// The search field must find a project by part of its name.
	var found string
	err = b.Eval(`new Promise((done) => {
		const find = document.getElementById('filter-project'), table = document.getElementById('found');
		location.hash = location.hash.replace('overview', 'functions');
		new MutationObserver(() => table.textContent.includes('proto') || done(table.textContent)).observe(table, { childList: true, subtree: true });
		find.value = 'PASSW';
		find.dispatchEvent(new Event('input'));
	})`, &found)
	if !strings.Contains(found, "passwords") || strings.Contains(found, "proto") {
		t.Errorf("the search for PASSW found %q, want only the project passwords", found)
	}
	return err
}
