package vault

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const testToken = "claviger.AAAAAAAAAAAAAAAAAAAAAAAAAA"

// fixture is a Vault API server, an agent and a fake cluster, in fake time.
type fixture struct {
	*workloadkeystest.Keys
	t      *testing.T
	policy *workloadkeystest.Policy
	server *server
	log    strings.Builder

	mu          sync.Mutex
	secrets     map[string]*client.Secret
	refusal     api.Code // the cluster's answer to everything
	unreachable bool
	slow        time.Duration // of each answer
	reads       int
}

func withFixture(t *testing.T, test func(w *fixture)) { withSealOffline(t, 0, test) }

func withSealOffline(t *testing.T, sealOffline time.Duration, test func(w *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, policy: workloadkeystest.NewPolicy("acme/shop"), secrets: map[string]*client.Secret{}}
		w.Keys = w.policy.Keys()
		log := slog.New(slog.NewTextHandler(&w.log, nil))
		session := workload.NewSession(workload.Config{Cluster: workload.PollFunc(w.Poll), Log: log, SealOffline: sealOffline})
		defer session.Close()
		a, err := agent.New(t.Context(), agent.Config{Cluster: w, Session: session, Policy: "POLICY:1", Offline: agent.DefaultOffline, Log: log})
		if err != nil {
			t.Fatal(err)
		}
		w.server = &server{agent: a, token: []byte(testToken), keys: map[string]keyKind{"ec": {typ: typeP256}, "ed": {typ: typeEd25519}, "rows": {typeAES, true}}}
		ctx, stop := context.WithCancel(t.Context())
		defer time.Sleep(time.Minute) // lets pending calls to an unreachable cluster end
		defer stop()
		go a.Run(ctx, nil, func() error { return nil })
		test(w)
	})
}

// injectFaults applies the configured delay, outage or refusal to a request to the fake cluster.
func (w *fixture) injectFaults(ctx context.Context) error {
	w.mu.Lock()
	slow := w.slow
	w.mu.Unlock()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(time.Millisecond + slow):
	}
	w.mu.Lock()
	refusal, away := w.refusal, w.unreachable
	w.mu.Unlock()
	switch {
	case away: // a client asks again until its deadline
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
			return w.injectFaults(ctx)
		}
	case refusal != "":
		return api.NewProblem(refusal, "no")
	}
	return nil
}

func (w *fixture) Poll(ctx context.Context) (api.HoldReply, error) {
	_, err := w.Refresh(ctx)
	return api.HoldReply{}, err
}

func (w *fixture) Refresh(ctx context.Context) (workloadkeys.Span, error) {
	if err := w.injectFaults(ctx); err != nil {
		return workloadkeys.Span{}, err
	}
	return w.Keys.Refresh(ctx)
}

func (w *fixture) Secret(ctx context.Context, name string) (*client.Secret, error) {
	if err := w.injectFaults(ctx); err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.reads++; w.secrets[name] == nil || w.secrets[name].Deleted {
		return nil, api.NewProblem(api.CodeNoSecret, "none")
	}
	return w.secrets[name], nil
}

func (w *fixture) Secrets(ctx context.Context) (list api.SecretList, err error) {
	err = w.injectFaults(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(w.secrets)) {
		list.Secrets = append(list.Secrets, w.secrets[name].SecretInfo)
	}
	return list, err
}

func (w *fixture) PolicyName(ctx context.Context, which string) (string, error) {
	return map[string]string{"1": "acme/shop", "bank/orders": "bank/orders"}[which], w.injectFaults(ctx)
}

func (w *fixture) changeCluster(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

func (w *fixture) putSecret(name string, version uint64, value string) {
	w.changeCluster(func() {
		w.secrets[name] = &client.Secret{SecretInfo: api.SecretInfo{Name: name, Version: version}, Value: []byte(value), Epoch: 1}
	})
}

// wantReply sends "METHOD PATH BODY" with the token, and with pairs of header names and values. The reply must have the status and the text.
func (w *fixture) wantReply(status int, text, request string, header ...string) map[string]any {
	w.t.Helper()
	parts := strings.SplitN(request+" ", " ", 3)
	r, got := httptest.NewRequest(parts[0], "/v1/"+parts[1], strings.NewReader(strings.TrimSpace(parts[2]))), httptest.NewRecorder()
	r.Header.Set("X-Vault-Token", testToken)
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	w.server.withAudit(w.server).ServeHTTP(got, r)
	var reply struct{ Data map[string]any }
	if err := json.Unmarshal(got.Body.Bytes(), &reply); err != nil || got.Code != status || !strings.Contains(got.Body.String(), text) {
		w.t.Errorf("%.200s: %d %.300s, want %d with %s", request, got.Code, got.Body, status, text)
	}
	return reply.Data
}
