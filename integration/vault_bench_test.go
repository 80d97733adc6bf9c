package integration

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/node/nodetest"
)

// BenchmarkBesideVault measures keys of Claviger beside a genuine Vault, in turns: three nodes of each, TLS 1.3, one connection for each
// client, requests to the leader. A data key of Vault's is neither replicated nor proved, a release is both. Who connects anew logs in to
// Vault and reads a secret, and shows its code to Claviger and gets a key. It needs Vault in the PATH:
//
//	go test ./integration -run - -bench BesideVault -benchtime 5x -v
func BenchmarkBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	v, k := startVault(b, func(address string) string { return address }), startKeys(b)
	pairs := []struct{ name, ours, theirs string }{
		{"key", "release", "data key"},
		{"connect", "new channel and release", "login and read"},
	}
	scenes := map[string]func() func() error{
		"release":                 func() func() error { return k.warm() },
		"new channel and release": func() func() error { return k.connect },
		"data key": func() func() error {
			c := v.client()
			return func() error {
				return v.send(c, "POST", "transit/datakey/plaintext/app", v.token, map[string]any{"bits": 256}, nil)
			}
		},
		"login and read": func() func() error { return v.login },
	}
	for _, clients := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(clients), func(b *testing.B) {
			calls, ratios := map[string][]func() error{}, map[string][]float64{}
			for name, start := range scenes {
				for range clients {
					calls[name] = append(calls[name], start())
				}
			}
			for b.Loop() {
				for _, p := range pairs {
					ours, theirs := perSecond(b, calls[p.ours]), perSecond(b, calls[p.theirs])
					ratios[p.name] = append(ratios[p.name], ours/theirs)
					b.Logf("%3d clients: %s %5.0f/s, Vault's %s %5.0f/s", clients, p.ours, ours, p.theirs, theirs)
				}
			}
			for name, all := range ratios {
				slices.Sort(all)
				b.ReportMetric(all[len(all)/2], name+"-of-vault")
				b.Logf("%3d clients: %s, median %.2f times Vault's rate, from %.2f to %.2f", clients, name, all[len(all)/2], all[0], all[len(all)-1])
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// perSecond repeats all calls at the same time for two seconds, after one of each that does not count.
func perSecond(b *testing.B, calls []func() error) float64 {
	b.Helper()
	var ready, done sync.WaitGroup
	var mu sync.Mutex
	n, begin := 0, make(chan time.Time)
	for _, call := range calls {
		ready.Add(1)
		done.Go(func() {
			err := call()
			ready.Done()
			own := 0
			for end := (<-begin).Add(2 * time.Second); err == nil && time.Now().Before(end); own++ {
				err = call()
			}
			if err != nil {
				b.Error(err)
			}
			mu.Lock()
			defer mu.Unlock()
			n += own
		})
	}
	ready.Wait()
	start := time.Now()
	for range calls {
		begin <- start
	}
	done.Wait()
	return float64(n) / time.Since(start).Seconds()
}

// keyNodes are three nodes of Claviger, and what an app needs to ask their leader.
type keyNodes struct {
	url     string
	config  *ratls.Config
	request []byte
}

func startKeys(b *testing.B) *keyNodes {
	b.Helper()
	w := newWorld(b)
	for _, slot := range []string{"a", "b", "c"} { // the simulator's default is a database, and production's a file
		name := filepath.Join(w.dir, slot+".yaml")
		raw, err := os.ReadFile(name)
		if err == nil {
			err = os.WriteFile(name, bytes.Replace(raw, []byte("archive: bolt"), []byte("archive: file"), 1), 0o600)
		}
		if err != nil {
			b.Fatal(err)
		}
	}
	w.node("a", "--genesis")
	w.node("b")
	w.node("c")
	leader := w.awaitVoters(3)

	file, err := clusterfile.Read(filepath.Join(w.dir, "cluster.json"))
	world, err2 := sim.OpenWorld(filepath.Join(w.dir, "world.json"))
	if err := errors.Join(err, err2); err != nil {
		b.Fatal(err)
	}
	machine, err := world.Machine("app")
	if err != nil {
		b.Fatal(err)
	}
	app, err := machine.Launch(sim.App("app"))
	if err != nil {
		b.Fatal(err)
	}
	k := &keyNodes{config: attestedConfig(b, world, file.ClusterID, client.ProtocolFrames, &ratls.Boot{Attest: ratls.Attester(app.Quote, world.Collateral)})}
	if k.request, err = json.Marshal(api.KeyRequest{Constraint: sim.App("app").Constraint(), Name: "db", Purpose: "aes-256"}); err != nil {
		b.Fatal(err)
	}
	c, err := client.New(client.Config{ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root()})
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	cluster, err := c.Cluster(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	for _, m := range cluster.Members {
		if m.Slot == leader {
			k.url = "https://" + m.APIAddr + "/v1/keys"
		}
	}
	return k
}

// attestedConfig is that of an app which speaks to nodes without kds/client.
func attestedConfig(t testing.TB, world *sim.World, cluster api.ID, protocol string, boot *ratls.Boot) *ratls.Config {
	t.Helper()
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	return &ratls.Config{
		Protocols: []string{protocol}, ClusterID: cluster, HandshakeTimeout: 30 * time.Second, Boot: boot,
		Verify: func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
			quote, err := attest.Parse(ev.Quote)
			if err != nil {
				return nil, err
			}
			collateral, err := attest.ParseCollateral(ev.Collateral)
			if err != nil {
				return nil, err
			}
			return verifier.Verify(quote, collateral, time.Now())
		},
	}
}

func (k *keyNodes) client() *http.Client {
	config := *k.config
	if config.Boot != nil { // another process, with evidence of its own
		config.Boot = &ratls.Boot{Attest: config.Boot.Attest}
	}
	d := &ratls.Dialer{Config: &config}
	dial := func(ctx context.Context, network, addr string) (*ratls.Conn, error) {
		c, err := d.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return c.(*ratls.Conn), nil
	}
	return &http.Client{Transport: ratls.DialFunc(dial).FramesTransport(dial)}
}

func (k *keyNodes) warm() func() error {
	c := k.client()
	return func() error { return post(c, k.url, k.request, nil) }
}

func (k *keyNodes) connect() error {
	c := k.client()
	defer c.CloseIdleConnections()
	return post(c, k.url, k.request, nil)
}

func post(c *http.Client, url string, body []byte, reply any) error {
	r, err := http.NewRequest(http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set(api.RevisionHeader, fmt.Sprint(api.KnownRevision()))
	return answer(c, r, reply)
}

func answer(c *http.Client, r *http.Request, reply any) error {
	resp, err := c.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return err
	case resp.StatusCode/100 != 2:
		return fmt.Errorf("%s %s: %s: %.300s", r.Method, r.URL, resp.Status, raw)
	case reply != nil:
		return json.Unmarshal(raw, reply)
	}
	return nil
}

// vault is a cluster of three, with its first node as the leader.
type vault struct {
	url          string
	roots        *x509.CertPool
	token        string // of an app
	role, secret string // to log in with

	dir, root, unsealKey string
	urls                 [3]string
	nodes                [3]*process
}

func (v *vault) client() *http.Client {
	return &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: v.roots}, ForceAttemptHTTP2: true}}
}

// at is Vault as another node shows it.
func (v vault) at(url string) *vault { v.url = url; return &v }

func (v *vault) send(c *http.Client, method, path, token string, body, reply any) error {
	raw, err := json.Marshal(body)
	if err != nil {
		return err
	}
	r, err := http.NewRequest(method, v.url+"/v1/"+path, bytes.NewReader(raw))
	if err != nil {
		return err
	}
	r.Header.Set("X-Vault-Token", token)
	return answer(c, r, reply)
}

// login is what an app does that begins: it connects, logs in and reads its secret.
func (v *vault) login() error {
	c := v.client()
	defer c.CloseIdleConnections()
	var reply struct {
		Auth struct {
			Token string `json:"client_token"`
		}
	}
	if err := v.send(c, "POST", "auth/approle/login", "", map[string]any{"role_id": v.role, "secret_id": v.secret}, &reply); err != nil {
		return err
	}
	return v.send(c, "GET", "kv/data/app", reply.Auth.Token, nil, nil)
}

// startVault starts the nodes. They reach each other at the addresses that advertise gives for their own.
func startVault(b *testing.B, advertise func(address string) string) *vault {
	b.Helper()
	dir := b.TempDir()
	base, mark, err := nodetest.Ports(1, 2, 3, 11, 12, 13)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { mark.Close() })
	v := &vault{url: fmt.Sprintf("https://127.0.0.1:%d", base+1), roots: certify(b, dir), dir: dir}
	admin := v.client()
	var init struct {
		Keys []string `json:"keys_base64"`
		Root string   `json:"root_token"`
	}
	for i := range 3 {
		v.urls[i] = fmt.Sprintf("https://127.0.0.1:%d", base+1+i)
		cluster := fmt.Sprint("127.0.0.1:", base+11+i)
		v.configureNode(b, i, cluster, advertise(cluster))
		v.startNode(b, i)
		if i == 0 {
			eventually(b, func() error {
				return v.send(admin, "PUT", "sys/init", "", map[string]any{"secret_shares": 1, "secret_threshold": 1}, &init)
			})
			v.root, v.unsealKey = init.Root, init.Keys[0]
		}
		v.unseal(b, i)
	}
	do := func(method, path string, body map[string]any, reply any) {
		eventually(b, func() error { return v.send(admin, method, path, init.Root, body, reply) })
	}
	type object = map[string]any
	eventually(b, func() error { // all three vote
		var reply struct {
			Data struct {
				Config struct {
					Servers []struct{ Voter bool }
				}
			}
		}
		err := v.send(admin, "GET", "sys/storage/raft/configuration", init.Root, nil, &reply)
		voters := 0
		for _, s := range reply.Data.Config.Servers {
			if s.Voter {
				voters++
			}
		}
		if err == nil && voters != 3 {
			err = fmt.Errorf("%d voters", voters)
		}
		return err
	})
	do("PUT", "sys/audit/file", object{"type": "file", "options": object{"file_path": filepath.Join(dir, "audit.log")}}, nil)
	do("POST", "sys/mounts/transit", object{"type": "transit"}, nil)
	do("POST", "sys/mounts/kv", object{"type": "kv", "options": object{"version": "2"}}, nil)
	do("POST", "transit/keys/app", object{}, nil)
	do("POST", "kv/data/app", object{"data": object{"password": "secret"}}, nil)
	do("PUT", "sys/policies/acl/app", object{"policy": `path "transit/*" { capabilities = ["create", "update"] } path "kv/*" { capabilities = ["read"] }`}, nil)
	do("POST", "sys/auth/approle", object{"type": "approle"}, nil)
	do("POST", "auth/approle/role/app", object{"token_policies": "app", "token_no_default_policy": true, "token_ttl": "1h"}, nil)
	var id, secret struct {
		Data struct {
			Role   string `json:"role_id"`
			Secret string `json:"secret_id"`
		}
	}
	do("GET", "auth/approle/role/app/role-id", nil, &id)
	do("POST", "auth/approle/role/app/secret-id", object{}, &secret)
	v.role, v.secret = id.Data.Role, secret.Data.Secret
	var token struct {
		Auth struct {
			Token string `json:"client_token"`
		}
	}
	do("POST", "auth/token/create", object{"policies": []string{"app"}, "no_default_policy": true, "ttl": "1h"}, &token)
	v.token = token.Auth.Token
	return v
}

func (v *vault) configureNode(b *testing.B, i int, cluster, advertised string) {
	b.Helper()
	dir, api := v.dir, v.urls[i]
	data, name := filepath.Join(dir, fmt.Sprint("data-", i)), filepath.Join(dir, fmt.Sprint(i, ".hcl"))
	config := fmt.Sprintf(`
disable_mlock = true
api_addr = %q
cluster_addr = %q
storage "raft" {
  path = %q
  node_id = "node-%d"
  retry_join {
    leader_api_addr = %q
    leader_ca_cert_file = %q
  }
}
listener "tcp" {
  address = %q
  cluster_address = %q
  tls_cert_file = %q
  tls_key_file = %q
  tls_min_version = "tls13"
}
`, api, "https://"+advertised, data, i, v.url, filepath.Join(dir, "ca.pem"), strings.TrimPrefix(api, "https://"), cluster,
		filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"))
	if err := errors.Join(os.Mkdir(data, 0o700), os.WriteFile(name, []byte(config), 0o600)); err != nil {
		b.Fatal(err)
	}
}

// startNode starts a server that ends with the benchmark.
func (v *vault) startNode(b *testing.B, i int) {
	b.Helper()
	p := &process{Cmd: exec.Command("vault", "server", "-config", filepath.Join(v.dir, fmt.Sprint(i, ".hcl")))}
	if err := p.Start(); err != nil {
		b.Fatal(err)
	}
	v.nodes[i] = p
	b.Cleanup(func() {
		if p.Kill(); b.Failed() {
			b.Logf("log of Vault's node %d:\n%s", i, p.Tail())
		}
	})
}

func (v *vault) unseal(b *testing.B, i int) {
	b.Helper()
	node, admin := v.at(v.urls[i]), v.client()
	defer admin.CloseIdleConnections()
	eventually(b, func() error {
		var seal struct{ Sealed bool }
		err := node.send(admin, "PUT", "sys/unseal", "", map[string]any{"key": v.unsealKey}, &seal)
		if err == nil && seal.Sealed && i == 0 { // the others join first
			err = errors.New("it is sealed")
		}
		return err
	})
	eventually(b, func() error { return node.send(admin, "GET", "sys/leader", "", nil, nil) })
}

// eventually repeats what a server refuses that has just started.
func eventually(b testing.TB, do func() error) {
	b.Helper()
	limit := time.Now().Add(patience)
	for {
		err := do()
		if err == nil {
			return
		}
		if time.Now().After(limit) {
			b.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// certify writes a certificate for 127.0.0.1, and returns its issuer.
func certify(b *testing.B, dir string) *x509.CertPool {
	b.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		b.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "vault"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	private, err2 := x509.MarshalPKCS8PrivateKey(key)
	if err := cmp.Or(err, err2); err != nil {
		b.Fatal(err)
	}
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	for name, raw := range map[string][]byte{"ca.pem": cert, "cert.pem": cert, "key.pem": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})} {
		if err := os.WriteFile(filepath.Join(dir, name), raw, 0o600); err != nil {
			b.Fatal(err)
		}
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(cert)
	return pool
}
