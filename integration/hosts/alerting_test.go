package hosts

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// failure is a fault to inject, and the texts by which operators must learn of it.
type failure struct {
	name           string
	inject, repair func() // if repair is nil, the failure is permanent
	traffic        func() // client requests that expose the failure; may be nil
	alert          string
	lingers        bool   // the alert covers a time range, so it outlasts the failure
	console        string // part of the single cause that the console must add
	secondConsole  string // the same for a second cause, if the failure has two
	at, readyz     string // a daemon that must not be ready, and the prefix of its response; empty if all stay ready
}

// TestOperatorsAreAlertedToEachFailure injects one failure after another into a site with three nodes, two function hosts and a database.
// Prometheus with the shipped rules, the console and /readyz must each report the cause. A pending alert counts, because some rules fire
// only after an hour. TestAlerts checks those delays.
//
//	CLAVIGER_TEST_ALL=1 go test -v -timeout 30m ./integration/hosts -run TestOperatorsAreAlertedToEachFailure
func TestOperatorsAreAlertedToEachFailure(t *testing.T) {
	testtier.Release(t)
	n := startMonitoredSite(t)
	for i, f := range n.failureCases(t) {
		before := n.observeSite(t)
		begin := time.Now()
		f.inject()
		var now operatorView
		retryUntilSuccess(t, func() error {
			if f.traffic != nil {
				f.traffic()
			}
			now = n.observeSite(t).newSince(before)
			return f.checkReported(now)
		})
		t.Logf("%d. %s, after %v\n%s", i+1, f.name, time.Since(begin).Round(time.Second), now)
		if f.repair == nil {
			continue
		}
		f.repair()
		retryUntilSuccess(t, func() error {
			now = n.observeSite(t).newSince(before)
			staleAlert := !f.lingers && now.hasAlert(f.alert)
			if len(now.causes)+len(now.notReady) > 0 || staleAlert {
				return fmt.Errorf("%s: still reported after the repair:\n%s", f.name, now)
			}
			return nil
		})
	}
}

// checkReported returns an error unless the alerts, the console and /readyz all report the failure as expected.
func (f *failure) checkReported(v operatorView) error {
	ready, isNotReady := v.notReady[f.at]
	causes := []string{f.console}
	if f.secondConsole != "" {
		causes = append(causes, f.secondConsole)
	}
	switch {
	case !v.hasAlert(f.alert):
		return fmt.Errorf("%s: no alert says %q:\n%s", f.name, f.alert, v)
	case !v.hasOnlyCauses(causes):
		return fmt.Errorf("%s: the console does not have exactly the causes %q, with what to do:\n%s", f.name, causes, v)
	case isNotReady != (f.at != ""), !strings.HasPrefix(ready, f.readyz), f.at == "" && len(v.notReady) > 0:
		return fmt.Errorf("%s: /readyz of %q does not say %q:\n%s", f.name, f.at, f.readyz, v)
	}
	return nil
}

// hasOnlyCauses reports whether the console has exactly one cause for each text, and says what to do about each.
func (v operatorView) hasOnlyCauses(texts []string) bool {
	missing := slices.Clone(texts)
	for _, c := range v.causes {
		at := slices.IndexFunc(missing, func(text string) bool { return strings.Contains(c.What+" "+c.Why, text) })
		if at < 0 || c.Do == "" {
			return false
		}
		missing = slices.Delete(missing, at, at+1)
	}
	return len(missing) == 0
}

// failureCases returns the failures in the order of injection. The permanent ones come last.
func (n *monitoredSite) failureCases(t *testing.T) []failure {
	tables := []string{"claviger_functions.page", "claviger_functions.head"}
	signal := func(s syscall.Signal) func() {
		return func() {
			if err := n.archive.Cmd.Process.Signal(s); err != nil {
				t.Fatal(err)
			}
		}
	}
	quota := func(keys string) func() {
		return func() {
			n.Claviger("cluster", "quotas", "--machine", keys, "--key", "operator.key", "--sim", "world.json")
		}
	}
	upToDate := strings.Replace(sim.App("orders").Constraint(), "SEC:STALE", "SEC:SECURE", 1)
	n.DeriveKey("laptop", "--policy", upToDate)
	asks := func() { n.Run(testcluster.DeriveArgs("laptop", "--policy", upToDate, "--timeout", "3s")...) }
	return []failure{{
		name:   "a node is killed",
		inject: func() { n.Nodes["c"].Kill() }, repair: func() { n.StartNode("c") },
		alert: "The node in slot c does not answer its leader", console: "Node c does not answer", at: "c", readyz: noAnswer,
	}, {
		name:   "a disk hangs",
		inject: signal(syscall.SIGSTOP), traffic: asks, repair: signal(syscall.SIGCONT),
		alert: "is not ready: disk", console: "The disk of node c hangs", at: "c", readyz: "not ready: disk: a write to the archive is stalled",
	}, {
		name:   "the database is down",
		inject: func() { n.server.Crash(t) }, repair: func() { n.server.Run(t) },
		alert: "is not ready: database", console: "Function hosts cannot use the database", at: "fn-0", readyz: "not ready: database",
	}, {
		name:   "the database is full",
		inject: func() { n.server.Full(t, true, tables...) }, repair: func() { n.server.Full(t, false, tables...) },
		alert: "is not ready: database", console: "until the database has free space", at: "fn-0", readyz: "not ready: database: calls that write data are refused",
	}, {
		name:   "a function host is killed",
		inject: func() { n.daemon["fn-1"].Kill() }, repair: func() { n.startHost(t, "fn-1", "", "") },
		alert: "Nothing answers at " + n.admin["fn-1"], console: "Nothing answers at " + n.admin["fn-1"], at: "fn-1", readyz: noAnswer,
	}, {
		name:   "a certificate has expired",
		inject: func() { n.writeCertificate(t, -time.Hour) }, repair: func() { n.writeCertificate(t, 90*24*time.Hour) },
		alert: "(public) of " + n.admin["b"] + " has expired", console: "The certificate for browsers has expired",
	}, {
		name:   "a machine has used up its quota",
		inject: quota("1"), traffic: asks, repair: quota("1000"),
		alert: "refuses keys, secrets or certificates, because a quota is used up", lingers: true, console: "1 machine has used up its quota",
	}, {
		name:   "Intel publishes its next evaluation",
		inject: func() { n.Claviger("sim", "evaluation", "--sim", "world.json") }, traffic: asks,
		alert:         "refused keys because of their firmware",
		console:       "machines will be refused keys. According to Intel's evaluation 18 for SGX", // the workloads
		secondConsole: "machines will be refused keys. According to Intel's evaluation 18 for TDX", // the nodes
	}, {
		name: "the source of collateral has been unreachable for 25 days",
		inject: func() {
			n.WriteFile("no-collateral", "")
			n.Claviger("sim", "day", time.Now().AddDate(0, 0, 25).Format(time.DateOnly), "--sim", "world.json")
		},
		alert: "The collateral of " + n.admin["a"] + " expires in", console: "wait for collateral",
	}, {
		name:   "most nodes are killed",
		inject: func() { n.Nodes["b"].Kill(); n.Nodes["c"].Kill() },
		alert:  "No node of the cluster has a leader", console: "The cluster has lost its quorum", at: "a", readyz: "not ready: quorum",
	}}
}

// writeCertificate gives node b a certificate for browsers with this remaining lifetime, which may be negative.
func (n *monitoredSite) writeCertificate(t *testing.T, left time.Duration) {
	t.Helper()
	template := &x509.Certificate{DNSNames: []string{"localhost"}, NotBefore: time.Now().AddDate(0, 0, -90), NotAfter: time.Now().Add(left)}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	n.WriteFile("privkey.pem", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	n.WriteFile("fullchain.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})))
}
