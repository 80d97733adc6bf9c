package node

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/edgelesssys/ego/attestation"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/egotest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// egoApp is an app that has EGo's own helpers and knows nothing of this module. integration/ego runs one under the limits of EGo.
type egoApp struct {
	t testing.TB
	egotest.Runtime
}

func (s *site) egoApp(image sim.Image) *egoApp {
	return &egoApp{s.t, egotest.On(s.launchEnclave("machine-app", image))}
}

// attestedCertificate has the app's evidence.
func (a *egoApp) attestedCertificate(hash egotest.Hash) tls.Certificate {
	a.t.Helper()
	cfg, err := a.ServerConfig(hash)
	if err != nil {
		a.t.Fatal(err)
	}
	return cfg.Certificates[0]
}

// newHTTPClient connects to nodes of the cluster's build, as EGo's documentation shows it, with a certificate of the app's.
func (a *egoApp) newHTTPClient(certificates ...tls.Certificate) *http.Client {
	node := nodeImage.MREnclave()
	cfg := a.ClientConfig(func(r attestation.Report) error {
		if !bytes.Equal(r.UniqueID, node[:]) {
			return errors.New("not the build that we trust")
		}
		return nil
	})
	cfg.Certificates = certificates
	transport := &http.Transport{TLSClientConfig: cfg}
	a.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

// answer is a response as a client without Claviger's types would decode it.
type answer struct {
	status   int
	Key      []byte        `json:"key"`
	Cluster  string        `json:"cluster_id"`
	Code     string        `json:"code"`
	Failures []api.Failure `json:"failures"`
}

func postKeyRequest(t *testing.T, c *http.Client, url, constraint string) (answer, error) {
	t.Helper()
	return postTo(t, c, url+"/v1/keys", fmt.Sprintf(`{"constraint":%q,"name":"db","purpose":"aes-256"}`, constraint))
}

func postTo(t *testing.T, c *http.Client, url, body string) (answer, error) {
	t.Helper()
	r, err := c.Post(url, "application/json", strings.NewReader(body))
	if err != nil {
		return answer{}, err
	}
	defer r.Body.Close()
	raw, err := io.ReadAll(r.Body)
	out := answer{status: r.StatusCode}
	return out, errors.Join(err, json.Unmarshal(raw, &out))
}

// createPolicy creates a policy that allows these images, or else the test app, and returns its constraint.
func (s *site) createPolicy(n *runningNode, name, freshness string, images ...sim.Image) string {
	s.t.Helper()
	allow := []govern.Alternative{allowImage(appImage)}
	if len(images) > 0 {
		allow = nil
		for _, image := range images {
			allow = append(allow, allowImage(image))
		}
	}
	alice, view := governtest.New(1), n.replica.view()
	submit := forwardingStore{n.replica.store.Load(), n.survivorServer.fence, n.disk}.Submit
	if len(n.replica.machine.Teams()) == 0 {
		raw, err := api.NewAdmin(view.ClusterID, view.Epoch, view.Sequence+1, &api.Team{Name: "acme", Keys: [][]byte{alice.Wire()}, Policies: 9})
		if err == nil {
			_, err = state.Commit[state.Operated](s.t.Context(), submit, &state.Operate{Statement: raw, Approvals: api.Approve(raw, s.operator)})
		}
		if err != nil {
			s.t.Fatal(err)
		}
	}
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: view.ClusterID, Document: &govern.Document{
		Policy: "acme/" + name, Allow: allow, Freshness: freshness,
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{alice.Text()}},
	}}).Marshal()
	if err == nil {
		_, err = state.Commit[state.Governed](s.t.Context(), submit, &state.Govern{Time: s.now().Unix(), Statement: text, Signatures: governtest.Signatures(text, alice)})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return policy.Governed(govern.Hash(text)).String()
}

// An app that uses only EGo's helpers gets the same key as one with Claviger's client. EGo binds evidence to a key instead of
// the channel, so the policy must allow that kind of freshness.
func TestAppsWithEGosOwnHelpers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	cfg.EGoListen = "127.0.0.1:0"
	s.configureGenesis(&cfg)
	n := s.runNewNode(cfg)
	s.awaitReady(n)
	url := "https://" + n.listeners.ego.Addr().String()
	byKey, byChannel := s.createPolicy(n, "ego", govern.FreshKey), s.createPolicy(n, "strict", "")

	app := s.egoApp(appImage)
	own := app.attestedCertificate(egotest.HashPublicKey)
	var got answer
	waitUntil(t, "the listener is open", func() bool { // it waits for a quote of its own
		var err error
		got, err = postKeyRequest(t, app.newHTTPClient(own), url, byKey)
		return err == nil
	})
	key, reply, err := s.newAppClient(n.APIAddr()).Key(t.Context(), api.KeyRequest{Constraint: byKey, Name: "db", Purpose: "aes-256", Newest: true})
	if err != nil {
		t.Fatal(err)
	}
	if got.status != 200 || !bytes.Equal(got.Key, key.Reveal()) || got.Cluster != reply.ClusterID.String() {
		t.Errorf("with EGo's helpers: %+v; with our client: cluster %s, want status 200 and the same key and cluster", got, reply.ClusterID)
	}

	refused := func(what string, c *http.Client, constraint, code string) {
		t.Helper()
		if got, err := postKeyRequest(t, c, url, constraint); err != nil || got.status == 200 || got.Code != code || len(got.Key) > 0 {
			t.Errorf("%s: %+v, %v, want the code %s and no key", what, got, err, code)
		} else if code == string(api.CodePolicyDenied) && what != "other code" && (len(got.Failures) != 1 || got.Failures[0].Clause != "freshness") {
			t.Errorf("%s: explained by %+v, want only the freshness clause", what, got.Failures)
		}
	}
	refused("a policy that wants evidence for the channel", app.newHTTPClient(own), byChannel, string(api.CodePolicyDenied))
	refused("a constraint", app.newHTTPClient(own), appImage.Constraint(), string(api.CodePolicyDenied))
	refused("a policy of another cluster", app.newHTTPClient(own), policy.Governed(api.ID{7}).String(), string(api.CodeNotFound))
	refused("no certificate", app.newHTTPClient(), byKey, string(api.CodeEvidenceMissing))
	other := appImage
	other.Version = "of somebody else"
	refused("other code", app.newHTTPClient(s.egoApp(other).attestedCertificate(egotest.HashPublicKey)), byKey, string(api.CodePolicyDenied))

	// Key-bound evidence is accepted only for keys. Other routes need evidence for the channel.
	for _, constraint := range []string{byKey, appImage.Constraint()} {
		got, err := postTo(t, app.newHTTPClient(own), url+"/v1/registers", fmt.Sprintf(`{"constraint":%q,"steps":[{"kind":"read","name":"store"}]}`, constraint))
		if err != nil || got.Code != string(api.CodeEvidenceRefused) {
			t.Errorf("registers: %+v, %v, want CodeEvidenceRefused", got, err)
		}
	}

	// Anybody who connects to the app gets its certificate, but not its private key.
	mallory := s.egoApp(other).attestedCertificate(egotest.HashPublicKey)
	if got, err := postKeyRequest(t, app.newHTTPClient(tls.Certificate{Certificate: own.Certificate, PrivateKey: mallory.PrivateKey}), url, byKey); err == nil {
		t.Errorf("a replayed certificate: %+v, want a failed handshake", got)
	}
	// Another enclave's evidence in a certificate for one's own key.
	another := app.attestedCertificate(func(any) ([]byte, error) { return egotest.HashPublicKey(own.PrivateKey.(crypto.Signer).Public()) })
	if got, err := postKeyRequest(t, app.newHTTPClient(another), url, byKey); err == nil {
		t.Errorf("another enclave's evidence: %+v, want a failed handshake", got)
	}
	// Claviger's own attested listener does not accept EGo's certificates.
	if got, err := postKeyRequest(t, app.newHTTPClient(own), "https://"+n.APIAddr(), byKey); err == nil {
		t.Errorf("on the attested listener: %+v, want a failed handshake", got)
	}
}

// EGo cannot verify a TDX guest, so such a node refuses to start with an EGo listener.
func TestNoEGoListenerInTDX(t *testing.T) {
	t.Parallel()
	s := &site{t: t, world: sim.NewWorld([32]byte{2}, nil)}
	cfg := s.nodeConfig("a", tdxGuest{s.launchEnclave("m", nodeImage)})
	cfg.EGoListen, cfg.ClusterID, cfg.Join = "127.0.0.1:0", api.ID{1}, []string{"127.0.0.1:1"}
	if _, err := New(cfg); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "SGX only") {
		t.Errorf("New with an EGo listener on TDX: %v, want ErrConfig with %q", err, "SGX only")
	}
}

type tdxGuest struct{ enclave.TEE }

func (tdxGuest) Kind() enclave.Kind { return enclave.TDX }
