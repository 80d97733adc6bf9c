package typescript

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// governedHost is a function host under a policy, with a deployed project.
type governedHost struct {
	*testcluster.Cluster
	address  string
	approver governtest.Person
	version  int // the newest key version
}

func startGovernedHost(t *testing.T) *governedHost {
	browsertest.NeedPackages(t)
	h := &governedHost{Cluster: testcluster.New(t), address: harness.Address(t), approver: governtest.New(1), version: 1}
	h.StartNode("a", "--genesis")
	key := h.approver.Text()
	h.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", key, "--key", "operator.key")
	runtime := h.ApprovePolicy(h.approver, "policy: ops/functions\nallow:\n"+h.HostPolicyEntry("2")+"\napprovers: {threshold: 1, keys: ["+key+"]}\n")
	h.WriteHostConfig("host.yaml", "2", "data/policy", runtime, h.address, harness.Address(t))
	h.StartDaemon("msg=ready", "claviger-fn-sim", "host.yaml")
	h.Claviger("fn", "init", "passwords", "--open", "--host", "http://"+h.address, "--runtime", runtime)
	h.Claviger("fn", "deploy", "--dir", "passwords", "--sim", "world.json")
	return h
}

func (h *governedHost) readFile(name string) []byte {
	raw, err := os.ReadFile(filepath.Join(h.Dir, name))
	if err != nil {
		h.T.Error(err)
	}
	return raw
}

// approveKeyCommand signs and submits a subcommand of 'claviger key'.
func (h *governedHost) approveKeyCommand(args ...string) {
	name := fmt.Sprintf("%s-%d", args[0], h.version)
	h.Claviger(append([]string{"key", args[0], "ops/functions", "--sim", "world.json", "--out", name + ".json"}, args[1:]...)...)
	h.WriteFile(name+".sig", string(h.approver.Sign(govern.Namespace, h.readFile(name+".json"))))
	h.Claviger("policy", "submit", name+".json", name+".sig", "--sim", "world.json")
}

// runModule runs a module of clients/typescript/test, which reaches the host at /app/host, and changes the keys with /app/rotate
// and /app/retire.
func (h *governedHost) runModule(t *testing.T, module string, minChecks int) {
	site := http.NewServeMux()
	site.Handle("/app/host/", http.StripPrefix("/app/host", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: h.address})))
	site.HandleFunc("/app/rotate", func(out http.ResponseWriter, _ *http.Request) {
		h.approveKeyCommand("rotate")
		h.version++
		fmt.Fprint(out, h.version)
	})
	site.HandleFunc("/app/retire", func(out http.ResponseWriter, _ *http.Request) {
		h.approveKeyCommand("disable", "--key-version", strconv.Itoa(h.version-1))
		h.approveKeyCommand("retire", "--key-version", strconv.Itoa(h.version-1), "--lose-data-unsafe")
		// A request for an unknown version makes the host refresh its keys from the cluster.
		if resp, err := http.Get("http://" + h.address + "/v1/runtime/key?key_version=1000"); err == nil {
			resp.Body.Close()
		}
		fmt.Fprint(out, h.version)
	})
	var cluster struct {
		ID string `json:"cluster_id"`
	}
	if err := json.Unmarshal(h.readFile("cluster.json"), &cluster); err != nil {
		t.Fatal(err)
	}
	runChecks(t, module, fmt.Appendf(nil, `{"cluster":%q,"deployment":%s}`, cluster.ID, h.readFile("passwords/deployment.json")), site, minChecks)
}

func runChecks(t *testing.T, module string, input []byte, site http.Handler, minChecks int) {
	t.Helper()
	for name, answer := range runTypeScript(t, repo.TypeScriptClient+"/test/"+module, input, site) {
		var got struct {
			Checks int
			Failed []string
		}
		if err := json.Unmarshal(answer, &got); err != nil || got.Checks < minChecks || len(got.Failed) > 0 {
			t.Errorf("%s ran %d checks, want at least %d and no failure (parse error: %v): %s %.500s",
				name, got.Checks, minChecks, err, strings.Join(got.Failed, "\n"), answer)
		}
		t.Logf("%s: %d checks", name, got.Checks)
	}
}

// TestTypeScriptClientFollowsKeys checks that the client follows the rotation and retirement of a running function host's keys.
func TestTypeScriptClientFollowsKeys(t *testing.T) {
	testtier.Long(t)
	startGovernedHost(t).runModule(t, "rotation.ts", 10)
}

// TestPagesLeaveAnOldKey puts a gateway that repeats, delays and drops answers between pages and a host whose keys are rotated. It then
// prints how many requests the cluster gets if 1,000 pages ask for the key at once.
func TestPagesLeaveAnOldKey(t *testing.T) {
	testtier.Long(t)
	h := startGovernedHost(t)
	h.runModule(t, "newest.ts", 16)

	const pages = 1000
	before, began := h.countPublicKeyRequests(), time.Now()
	var asking sync.WaitGroup
	client := &http.Client{Transport: &http.Transport{MaxConnsPerHost: 250, MaxIdleConnsPerHost: 250}}
	defer client.CloseIdleConnections()
	for range pages {
		asking.Go(func() { h.askForNewestKey(client) })
	}
	asking.Wait()
	requests, took := h.countPublicKeyRequests()-before, time.Since(began)
	t.Logf("%d pages on 250 connections: %d requests to the cluster in %v", pages, requests, took.Round(time.Millisecond))
	if limit := 1 + int(10*took.Seconds()); requests < 1 || requests > limit {
		t.Errorf("the cluster got %d requests, want 1 to %d", requests, limit)
	}
}

func (h *governedHost) askForNewestKey(client *http.Client) {
	var nonce api.ID
	_, _ = rand.Read(nonce[:]) // never fails
	resp, err := client.Get("http://" + h.address + "/v1/runtime/key?nonce=" + nonce.String())
	if err != nil {
		h.T.Error(err)
		return
	}
	defer resp.Body.Close()
	var statement api.KeyStatement
	if err := json.NewDecoder(resp.Body).Decode(&statement); err != nil || statement.Key.NewestCounter != uint64(h.version) {
		h.T.Errorf("status %d, newest counter %d, error %v; want the counter %d", resp.StatusCode, statement.Key.NewestCounter, err, h.version)
	}
}

func (h *governedHost) countPublicKeyRequests() int {
	admin := regexp.MustCompile(`admin: "?([\d.:]+)`).FindSubmatch(h.readFile("a.yaml"))
	if admin == nil {
		h.T.Fatal("a.yaml has no admin address")
	}
	metrics, err := testcluster.Metrics(string(admin[1]))
	if err != nil {
		h.T.Fatal(err)
	}
	return int(metrics[`claviger_kds_requests_total{code="ok",operation="public"}`])
}

// TestTypeScriptClientObeysMarks attests an app whose key is bound to its signer, and one whose key can be rotated.
func TestTypeScriptClientObeysMarks(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	world, image := sim.NewWorld([32]byte{1}, time.Now), sim.App("shop")
	image.Signer, image.ProdID = "the host", 7
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	launched, err := machine.Launch(image)
	if err != nil {
		t.Fatal(err)
	}
	site := http.NewServeMux()
	for _, name := range []string{"signed", "rotating"} {
		source, err := attested.NewSource(attested.Config{
			Quote: launched.Quote, Collateral: world.Collateral, KeyType: "x25519", PublicKey: append([]byte{9}, make([]byte, 31)...),
			KeyOfSigner: name == "signed", KeyRotates: name == "rotating",
		})
		if err != nil {
			t.Fatal(err)
		}
		host, err := webhost.New(webhost.Config{Attestation: source})
		if err != nil {
			t.Fatal(err)
		}
		site.Handle("/app/"+name+"/", host)
	}
	root, build, signer := world.Root().ID(), image.MREnclave(), image.MRSigner()
	input := fmt.Appendf(nil, `{"root":%q,"mrenclave":"%x","mrsigner":"%x","product":%d}`, hex.EncodeToString(root[:]), build, signer, image.ProdID)
	runChecks(t, "marks.ts", input, site, 5)
}
