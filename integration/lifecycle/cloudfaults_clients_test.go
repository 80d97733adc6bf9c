//go:build linux

package lifecycle

import (
	"context"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	functionclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/sim"
	appclient "github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// This file has the callers that keep the cluster under load during the fault injection tests. doc.go defines the terms.

// The kinds of callers that request keys directly from nodes. The values are labels in the printed tables.
const (
	plainHTTP = "attested HTTP, one node, no retry"
	goClient  = "`kds/client`"
)

// callerGap is the usual pause between two requests of a caller.
const callerGap = 200 * time.Millisecond

func (s *faultCluster) simWorld() *sim.World {
	s.T.Helper()
	world, err := sim.OpenWorld(s.filePath("world.json"))
	s.requireNoError(err)
	return world
}

// keyCallers returns two callers for each node: a plain HTTP client that uses only this node, and a kds/client that starts with this node
// and can fail over.
func (s *faultCluster) keyCallers() (callers []steadyCaller) {
	s.T.Helper()
	world, want := s.simWorld(), s.DeriveKey("laptop")
	file, err := clusterfile.Read(s.filePath("cluster.json"))
	s.requireNoError(err)
	request := api.KeyRequest{Constraint: sim.App("orders").Constraint(), Name: "db", Purpose: "aes-256", Newest: true}
	body, err := json.Marshal(request)
	s.requireNoError(err)
	for node := range s.addresses {
		machine, err := world.Machine(s.uniqueName("vm-"))
		s.requireNoError(err)
		app, err := machine.Launch(sim.App("orders"))
		s.requireNoError(err)
		evidence, endpoint := ratls.Attester(app.Quote, world.Collateral), s.addresses[node].api

		dialer := &ratls.Dialer{Config: workloadtest.TLSConfig(s.T, world, file.ClusterID, client.Protocol, &ratls.Boot{Attest: evidence})}
		plain := &http.Client{Transport: &http.Transport{DialTLSContext: dialer.DialContext}, Timeout: callerDeadline}
		callers = append(callers, steadyCaller{kind: plainHTTP, node: node, gap: callerGap, send: func(context.Context) error {
			var reply api.KeyReply
			err := workloadtest.Post(plain, "https://"+endpoint+"/v1/keys", body, &reply)
			return wantAnswer(hex.EncodeToString(reply.Key), want, err)
		}})

		c, err := client.Open(s.filePath("cluster.json"), client.Config{Root: world.Root(), Attest: evidence, Endpoints: []string{endpoint}})
		s.requireNoError(err)
		s.T.Cleanup(func() { c.Close() })
		callers = append(callers, steadyCaller{kind: goClient, node: anyNode, gap: callerGap, send: func(ctx context.Context) error {
			key, _, err := c.Key(ctx, request)
			if err != nil {
				return err
			}
			defer key.Destroy()
			return wantAnswer(hex.EncodeToString(key.Reveal()), want, nil)
		}})
	}
	return callers
}

// commandCaller runs 'claviger key derive' for each request, so it cannot remember which nodes are healthy.
func (s *faultCluster) commandCaller() steadyCaller {
	want := s.DeriveKey("laptop")
	return steadyCaller{kind: "`claviger key derive`", node: anyNode, gap: time.Second, send: func(context.Context) error {
		var reply struct{ Key string }
		out, err := s.runClaviger(nil, testcluster.DeriveArgs("laptop")[1:]...)
		if err == nil {
			err = json.Unmarshal([]byte(out), &reply)
		}
		return wantAnswer(reply.Key, want, err)
	}}
}

// newWorkload returns the record of a workload on a new machine. It starts nothing.
func (s *faultCluster) newWorkload(n *tenant, id string) *workload {
	return &workload{env: s.lifecycleEnv, tenant: n, id: id, machine: s.uniqueName("vm-")}
}

// functionCaller starts a function host, and returns a caller that increments a counter there. The next response reveals a call that was
// lost or ran twice.
func (s *faultCluster) functionCaller(n *tenant) steadyCaller {
	s.T.Helper()
	h := newHostDriver(s.newWorkload(n, "host"), false).(*hostDriver)
	s.requireNoError(h.startWorkload())
	s.workloadProcesses = append(s.workloadProcesses, s.watchProcess("host", h.process))
	s.requireNoError(h.initProject("--open"))
	s.WriteFile("host/index.js", "export async function count() { return await kv.increment('calls'); }")
	s.mustRunClaviger("fn", "deploy", "--dir", "host")
	project, err := functionclient.Open(s.T.Context(), functionclient.Options{
		Cluster: s.filePath("cluster.json"), Deployment: s.filePath("host/deployment.json"), Host: "http://" + h.listen, Runtime: n.policy, Root: s.simWorld().Root(),
	})
	s.requireNoError(err)
	last := 0    // the counter in the last response
	unknown := 0 // failed calls since then, each of which may have incremented it
	return steadyCaller{kind: "function, a write", node: anyNode, gap: callerGap, send: func(ctx context.Context) error {
		result, err := project.Client.Call(ctx, "count", []byte("[]"))
		if err != nil {
			unknown++
			return err
		}
		least, most := last+1, last+1+unknown
		unknown = 0
		if json.Unmarshal(result.Value, &last) != nil || last < least || last > most {
			return fmt.Errorf("%w: the counter is %s, want %d to %d", errWrongAnswer, result.Value, least, most)
		}
		return nil
	}}
}

// appCaller starts the app in testdata/diary, and returns a caller that writes entries. The app stores each entry in three ways: in a map,
// encrypted with one of its keys, and as a sealed blob.
func (s *faultCluster) appCaller(n *tenant) steadyCaller {
	s.T.Helper()
	buildDiary(s.T)
	a := newAppDriver(s.newWorkload(n, "app"), false).(*appDriver)
	s.requireNoError(a.startWorkload())
	s.workloadProcesses = append(s.workloadProcesses, s.watchProcess("app", a.process))
	c, err := appclient.Open(s.T.Context(), appclient.Options{
		Cluster: s.filePath("cluster.json"), URL: "http://" + a.listen, App: a.name, Policy: n.policy, Root: s.simWorld().Root(),
	})
	s.requireNoError(err)
	var entries []string
	ask := func(ctx context.Context) error {
		text := s.uniqueName("entry-")
		answer, err := c.Call(ctx, "write", fmt.Append(nil, len(entries), " ", text))
		if err == nil && len(answer) > 0 {
			err = errors.New(string(answer))
		}
		if err == nil {
			entries = append(entries, text)
		}
		return err
	}
	return steadyCaller{kind: "app, a write", node: anyNode, gap: callerGap, send: ask, verifyWrites: func(ctx context.Context) error {
		answer, err := c.Call(ctx, "read", nil)
		return wantAnswer(string(answer), strings.Join(entries, " "), err)
	}}
}

// agentCallers starts an agent, and returns three callers: one encrypts with a transit key that is not cached, one reads a cached secret,
// and one reads the agent's files.
func (s *faultCluster) agentCallers(n *tenant) []steadyCaller {
	s.T.Helper()
	agent := s.startAgent(n)
	web := &http.Client{Timeout: callerDeadline}
	s.workloadProcesses = append(s.workloadProcesses, agent.Process)
	var reply struct {
		Data struct {
			Ciphertext string
			Plaintext  []byte
		}
	}
	ciphertexts := map[string]string{} // by the key's name, which is also the plaintext
	encrypt := func(context.Context) error {
		name := s.uniqueName("key-")
		err := agent.vault.Send(web, "POST", "transit/encrypt/"+name, agent.vault.Token, map[string]any{"plaintext": []byte(name)}, &reply)
		if err == nil {
			ciphertexts[name] = reply.Data.Ciphertext
		}
		return err
	}
	decryptElsewhere := func(context.Context) error {
		other := s.startAgent(n).vault
		for name, ciphertext := range ciphertexts {
			err := other.Send(web, "POST", "transit/decrypt/"+name, other.Token, map[string]any{"ciphertext": ciphertext}, &reply)
			if err := wantAnswer(string(reply.Data.Plaintext), name, err); err != nil {
				return err
			}
		}
		return nil
	}
	readSecret := func(context.Context) error {
		var reply struct {
			Data struct{ Data struct{ Value string } }
		}
		err := agent.vault.Send(web, "GET", "secret/data/db", agent.vault.Token, nil, &reply)
		return wantAnswer(reply.Data.Data.Value, shopSecret, err)
	}
	return []steadyCaller{
		{kind: "agent, a transit key that is not cached", node: anyNode, gap: 3 * callerGap, send: encrypt, verifyWrites: decryptElsewhere},
		{kind: "agent, a secret", node: anyNode, gap: callerGap, send: readSecret},
		{kind: "agent, its files", node: anyNode, gap: callerGap, send: func(context.Context) error { return agent.checkFiles() }},
	}
}

// checkFiles returns an error unless the agent's folder has the secret, and a TLS key with a currently valid certificate.
func (a runningAgent) checkFiles() error {
	value, err := os.ReadFile(filepath.Join(a.files, "secrets/db"))
	both, err2 := os.ReadFile(filepath.Join(a.files, "tls/both.pem"))
	if err := wantAnswer(string(value), shopSecret, errors.Join(err, err2)); err != nil {
		return err
	}
	pair, err := tls.X509KeyPair(both, both)
	if now := time.Now(); err != nil || now.Before(pair.Leaf.NotBefore) || now.After(pair.Leaf.NotAfter) {
		return errors.Join(fmt.Errorf("%w: the certificate is not valid", errWrongAnswer), err)
	}
	return nil
}
