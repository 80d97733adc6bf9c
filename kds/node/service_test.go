package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/state"
)

// An attestation result is issued over HTTP by a real node. Then the cluster is gone, and our client and a generic JWT library
// check the result with what they kept.
func TestAttestationResultOutlivesTheCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	n := s.startNodes("a")[0]
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	c := s.newAppClient(n.APIAddr())

	nonce, bound := api.Nonce("a relying party's nonce"), api.ReportData{4, 2}
	app := s.launchEnclave("machine-app", appImage)
	req := api.AttestRequest{Nonce: nonce, Constraint: appImage.Constraint(), ReportData: &bound}
	req.Quote, req.Collateral = s.quoteWithCollateral(app, bound)
	verdict, err := c.Attest(ctx, req)
	if err != nil || !verdict.OK {
		t.Fatalf("Attest = %+v, %v, want OK", verdict, err)
	}
	debugImage := appImage
	debugImage.Debug = true
	req.Quote, req.Collateral = s.quoteWithCollateral(s.launchEnclave("machine-app", debugImage), bound)
	debugged, err := c.Attest(ctx, req)
	if err != nil || debugged.OK || debugged.Code != api.CodePolicyDenied {
		t.Fatalf("a debug enclave: %+v %v, want CodePolicyDenied", debugged, err)
	}
	verifier, err := c.TokenVerifier(ctx)
	if err != nil {
		t.Fatal(err)
	}
	published := s.keySet(ctx, n)

	n.Close()
	<-n.done
	now := time.Now()
	want := client.Expect{Nonce: nonce, Constraint: appImage.Constraint(), ReportData: &bound, MinEpoch: verdict.Epoch}
	r, err := verifier.Verify(verdict.Token, now, want)
	if err != nil || r.Appraisal.Status != ear.Affirming || r.Evidence.SGX.MREnclave != appImage.MREnclave() || !r.Evidence.Simulated {
		t.Errorf("our client: %+v %v, want an affirming result for the simulated app", r, err)
	}
	_, err = verifier.Verify(debugged.Token, now, want)
	refusal, ok := errors.AsType[*client.NotAffirmedError](err)
	if !ok || refusal.Result.Appraisal.Status != ear.Contraindicated || !refusal.Result.Evidence.Debug {
		t.Errorf("our client, a debug enclave: %v, want a contraindicated result with the debug flag", err)
	}

	pinned, err := json.Marshal(verifier.KeySet())
	if err != nil || string(pinned) != string(published) {
		t.Errorf("published %s, pinned %s, want equal key sets", published, pinned)
	}
	var set jose.JSONWebKeySet
	if err := json.Unmarshal(published, &set); err != nil {
		t.Fatal(err)
	}
	token, err := jwt.ParseSigned(verdict.Token, []jose.SignatureAlgorithm{jose.EdDSA})
	if err != nil {
		t.Fatal(err)
	}
	var standard jwt.Claims
	var claims struct {
		Nonce  string `json:"eat_nonce"`
		Status string `json:"ear_status"`
	}
	if err := token.Claims(&set, &standard, &claims); err != nil {
		t.Fatalf("a generic library: %v", err)
	}
	text, _ := nonce.MarshalText()
	if err := standard.Validate(jwt.Expected{Issuer: api.ClusterURN(s.pins.ClusterID), Time: now}); err != nil || claims.Status != "affirming" || claims.Nonce != string(text) {
		t.Errorf("a generic library: %+v %v, want an affirming result with the nonce", claims, err)
	}
}

// quoteWithCollateral is a quote of a simulated enclave and the collateral for it.
func (s *site) quoteWithCollateral(e *sim.Enclave, reportData [64]byte) (quote, bundle []byte) {
	s.t.Helper()
	quote, err := e.Quote(s.t.Context(), reportData)
	if err != nil {
		s.t.Fatal(err)
	}
	c, err := s.world.Collateral(s.t.Context(), quote)
	if err != nil {
		s.t.Fatal(err)
	}
	if bundle, err = c.Marshal(); err != nil {
		s.t.Fatal(err)
	}
	return quote, bundle
}

// keySet gets the JWKS with plain HTTP over a channel of which only the node's key is checked.
func (s *site) keySet(ctx context.Context, n *runningNode) []byte {
	s.t.Helper()
	transport := &http.Transport{DialTLSContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
		raw, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return ratls.Client(ctx, raw, &ratls.Config{Protocols: []string{client.Protocol}, ClusterID: s.pins.ClusterID, Epoch: 1,
			PeerKey: (*[32]byte)(new(n.ServerID()))})
	}}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+n.APIAddr()+"/.well-known/jwks.json", nil)
	if err != nil {
		s.t.Fatal(err)
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		s.t.Fatalf("get the JWKS: %s %s, %v, want status 200", res.Status, body, err)
	}
	return body
}

// Apps get the same key in frames as in HTTP/2. When the leader stops gracefully, they continue at other nodes without an error.
func TestFrameClientsFailOverWhenTheLeaderStops(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b", "c")
	leader, verify := s.awaitLeader(), s.newPeerVerifier()
	request := api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}
	var want []byte
	for name, v := range map[string]*rawClient{"HTTP/2": s.newHTTP2Client(leader.APIAddr(), verify), "frames": s.newFramesClient(leader.APIAddr(), verify)} {
		reply, err := v.requestKey(t.Context(), request)
		if err != nil || len(reply.Key) != 32 || (want != nil && !bytes.Equal(reply.Key, want)) {
			t.Fatalf("%s: %d bytes, %v, want the same 32-byte key over both protocols", name, len(reply.Key), err)
		}
		want = reply.Key
		v.http.CloseIdleConnections()
	}

	var apps, asked sync.WaitGroup
	stopped := make(chan struct{})
	for range 4 {
		c := s.newAppClient(s.apiEndpoints()...)
		asked.Add(1)
		apps.Go(func() {
			first := sync.OnceFunc(asked.Done)
			defer first()
			for over := false; !over; {
				select {
				case <-stopped:
					over = true // and once more
				default:
				}
				key, _, err := c.Key(t.Context(), request)
				if err != nil || !bytes.Equal(key.Reveal(), want) {
					t.Errorf("while a node stops: %v, want the same key", err)
					return
				}
				key.Destroy()
				first()
			}
		})
	}
	asked.Wait()
	leader.stop()
	if err := <-leader.done; err != nil {
		t.Errorf("a graceful stop: %v, want no error", err)
	}
	close(stopped)
	apps.Wait()
}

// Clients of the first software release treat an unknown code as a final refusal, so a handshake must use only codes that they know.
func TestHandshakeRefusalsUseCodesOfTheFirstRelease(t *testing.T) {
	t.Parallel()
	for code, want := range map[api.Code]ratls.Code{api.CodeNoQuorum: "no_quorum", api.CodeNodeOutdated: "bad_request"} {
		r, ok := errors.AsType[*ratls.RefusedError](asRefusal(api.NewProblem(code, "why")))
		if !ok || r.Code != want {
			t.Errorf("%s is refused as %+v, want the code %s", code, r, want)
		}
	}
	if err := errors.New("a fault"); asRefusal(err) != err {
		t.Error("asRefusal changed an error that is not an api.Problem")
	}
}

// An app can unseal its data on another machine, also after a key rotation. Another app cannot.
func TestSealedBlobsAgainstACluster(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		n := s.startNodes("a")[0]
		constraint := s.createPolicy(n, "app", "")
		box := func(machine string, image sim.Image) *seal.Sealer {
			b, err := seal.New(seal.Config{Keys: s.clientOf(s.launchEnclave(machine, image), n.APIAddr()), Constraints: []string{constraint}})
			if err != nil {
				t.Fatal(err)
			}
			return b
		}
		sealed, err := box("laptop", appImage).Seal(t.Context(), []byte("buy milk"), nil)
		if err != nil {
			t.Fatal(err)
		}
		s.rotatePolicyKeys(n, "acme/app")
		elsewhere := box("server", appImage)
		if got, err := elsewhere.Unseal(t.Context(), sealed, nil); err != nil || string(got) != "buy milk" {
			t.Errorf("on another machine: %q, %v, want the plaintext", got, err)
		}
		again, err := elsewhere.Seal(t.Context(), nil, nil)
		if err != nil || string(again[:100]) == string(sealed[:100]) {
			t.Errorf("after the rotation it seals under the same key: %v", err)
		}
		other := appImage
		other.Version = "of somebody else"
		_, err = box("laptop", other).Unseal(t.Context(), sealed, nil)
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodePolicyDenied {
			t.Errorf("another app: %v, want CodePolicyDenied", err)
		}
	})
}

// rotatePolicyKeys gives the keys of a policy a new version.
func (s *site) rotatePolicyKeys(n *runningNode, name string) {
	s.t.Helper()
	alice, view := governtest.New(1), n.replica.view()
	id, _ := n.replica.machine.PolicyNamed(name)
	p, _ := n.replica.machine.Policy(id)
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.RotateKeys, Cluster: view.ClusterID, Epoch: view.Epoch, Policy: id, Name: name,
		After: p.Last, Expires: s.now().UTC().AddDate(0, 0, 7).Format(time.DateOnly), Counter: p.Counter + 1}).Marshal()
	if err == nil {
		_, err = state.Commit[state.Governed](s.t.Context(), forwardingStore{n.replica.store.Load(), n.survivorServer.fence, n.disk}.Submit,
			&state.Govern{Time: s.now().Unix(), Statement: text, Signatures: governtest.Signatures(text, alice)})
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// A node's daily quota for constraints stays exhausted after a restart and after a change of leader. Apps with a policy still
// get keys there, and other nodes have their own quotas.
func TestQuotasOutlastProcessesAndLeaders(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b", "c")
	s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.ReleaseQuotas{Machine: 3, Binding: 3, Constraints: 3})
	inline := api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}
	ours := inline
	ours.Constraint = s.createPolicy(s.awaitLeader(), "orders", "")
	verify := s.newPeerVerifier()
	ask := func(slot string, req api.KeyRequest) error {
		v := s.newHTTP2Client(s.nodeInSlot(slot).APIAddr(), verify)
		defer v.http.CloseIdleConnections()
		_, err := v.requestKey(t.Context(), req)
		return err
	}
	refused := func(when string) {
		t.Helper()
		if err := ask("a", inline); err == nil || !strings.Contains(err.Error(), "claviger cluster quotas") {
			t.Errorf("%s: %v, want an error with %q", when, err, "claviger cluster quotas")
		}
		if err := ask("a", ours); err != nil {
			t.Errorf("%s, by a policy: %v, want no error", when, err)
		}
	}
	waitUntil(t, "the quotas are known everywhere", func() bool {
		for _, n := range s.nodes {
			if q, _ := n.replica.machine.ReleaseQuotas(n.slot, s.now()); q.Machine != 3 {
				return false
			}
		}
		return true
	})
	for range 3 {
		if err := ask("a", inline); err != nil {
			t.Fatal(err)
		}
	}
	refused("at first")
	old := s.nodeInSlot("a")
	old.stop()
	if err := <-old.done; err != nil {
		t.Fatal(err)
	}
	s.restartNode(old, nodeImage)
	refused("after a restart")
	s.awaitLeader().handOverLeadership()
	s.awaitLeader()
	refused("with another leader")
	if err := ask("b", inline); err != nil {
		t.Errorf("another node: %v, want no error", err)
	}
}
