package vault

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/kds/api"
)

func TestValuesBecomeFields(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for i, c := range [][2]string{
			{"hunter2\n", `{"value":"hunter2\n"}`},
			{"", `{"value":""}`},
			{"a\x00b", `{"value":"a\u0000b"}`},
			{"\ufeffx", "{\"value\":\"\ufeffx\"}"},
			{"\xff\x00", `{"value_base64":"/wA="}`},
			{`{"user": "ada", "port": 12345678901234567890}` + "\r\n", `{"user":"ada","port":12345678901234567890}`},
			{"\ufeff{\"a\":1}", `{"a":1}`},
			{"\xff\xfe{\x00}\x00", `{}`},
			{`{broken`, `{"value":"{broken"}`},
			{`[1]`, `{"value":"[1]"}`},
		} {
			w.putSecret(fmt.Sprint("db/v.", i), 1, c[0])
			w.wantReply(200, `{"data":{"data":`+c[1]+`,"metadata":{"version":1,`, fmt.Sprint("GET secret/data/db/v.", i))
		}
	})
}

func TestKVRoutes(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 2, "x")
		w.putSecret("db/user", 1, "x")
		w.putSecret("db/more/deep", 1, "x")
		w.putSecret("gone", 2, "")
		w.changeCluster(func() { w.secrets["gone"].Deleted = true })
		w.wantReply(404, `{"data":null,"metadata":{"version":2,`, "GET secret/data/gone")
		w.wantReply(200, `"version":2`, "GET secret/data/db?version=2")
		w.wantReply(200, `"version":2`, "GET secret/data/db?version=0")
		w.wantReply(400, "only the newest", "GET secret/data/db?version=1")
		w.wantReply(404, `{"errors":[]}`, "GET secret/data/db?version=3")
		w.wantReply(404, `{"errors":[]}`, "GET secret/data/none")
		w.wantReply(400, "not a number", "GET secret/data/db?version=x")
		w.wantReply(400, "depth", "GET secret/data/db?depth=1")
		for _, name := range []string{"caf%C3%A9", "application,prod", "shop/prod,eu", "my%20app", "db/", "bank/orders"} {
			w.wantReply(404, `{"errors":[]}`, "GET secret/data/"+name)
			w.wantReply(404, `{"errors":[]}`, "GET secret/metadata/"+name)
		}
		w.wantReply(400, "version 2", "GET secret/db")
		w.wantReply(200, `"current_version":2`, "GET secret/metadata/db")
		w.wantReply(200, `["db","db/"]`, "LIST secret/metadata")
		w.wantReply(200, `["more/","user"]`, "GET secret/metadata/db?list=true")
		w.wantReply(404, `[]`, "LIST secret/metadata/none/")
		w.wantReply(200, `"version":"2"`, "GET sys/internal/ui/mounts/secret/db")
		w.wantReply(200, `"renewable":false`, "GET auth/token/lookup-self")
		w.wantReply(400, "not renewable", "PUT auth/token/renew-self")
		w.wantReply(403, "claviger secret put", `POST secret/data/db {"data":{}}`)
		w.wantReply(403, "only the mounts", "GET sys/internal/ui/mounts/kv/db")
		w.wantReply(403, "only the mounts", "GET kv/data/db")
		w.wantReply(400, "namespaces", "GET secret/data/db", "X-Vault-Namespace", "acme")
		w.wantReply(400, "wrap", "GET secret/data/db", "X-Vault-Wrap-TTL", "1m")
		w.wantReply(200, `"value"`, "GET secret/data/db", "X-Vault-Token", "", "Authorization", "Bearer "+testToken)
	})
}

func TestPathsWithTheNameOfAPolicy(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for _, name := range []string{"db", "pay/key", "acme/shop/twice", "bank/orders/mine"} {
			w.putSecret(name, 1, name)
		}
		for path, value := range map[string]string{"db": "db", "acme/shop/db": "db", "acme/shop/pay/key": "pay/key",
			"acme/shop/twice": "acme/shop/twice", "bank/orders/mine": "bank/orders/mine"} {
			w.wantReply(200, `"value":"`+value+`"`, "GET secret/data/"+path)
			w.wantReply(200, `"current_version":1`, "GET secret/metadata/"+path)
		}
		w.wantReply(200, `"db","pay/"]`, "LIST secret/metadata/acme/shop")
		w.wantReply(200, `["key"]`, "LIST secret/metadata/acme/shop/pay/")
		w.wantReply(404, "[]", "GET secret/data/acme/shop")
		w.wantReply(404, "[]", "GET secret/data/acme/shop/none")
		w.wantReply(404, "[]", "GET secret/data/application/dev") // Spring asks for its profiles
		for _, request := range []string{"GET secret/data/bank/orders/db", "GET secret/metadata/bank/orders/db", "LIST secret/metadata/bank/orders/db/"} {
			w.wantReply(403, "only the secrets of acme/shop", request)
		}
		w.changeCluster(func() { w.unreachable = true })
		time.Sleep(5 * time.Minute)
		w.wantReply(200, `"value":"db"`, "GET secret/data/acme/shop/db")
		w.wantReply(503, "not available", "GET secret/data/bank/orders/db")
	})
}

func TestFirstReadsShareOneRequest(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "one")
		var readers sync.WaitGroup
		for range 100 {
			readers.Go(func() { w.wantReply(200, "one", "GET secret/data/db") })
		}
		readers.Wait()
		if w.reads != 1 {
			w.t.Errorf("%d reads at the cluster; want 1", w.reads)
		}
		w.putSecret("db", 2, "two")
		time.Sleep(time.Minute)
		w.wantReply(200, "two", "GET secret/data/db")
		w.changeCluster(func() { delete(w.secrets, "db") })
		time.Sleep(time.Minute)
		w.wantReply(404, "[]", "GET secret/data/db")
	})
}

func TestCacheIsBounded(t *testing.T) {
	withFixture(t, func(w *fixture) {
		const count = 1100 // of 64 KiB
		w.putSecret("large", 1, strings.Repeat("x", api.MaxSecret))
		for i := range 2 * count {
			name := fmt.Sprint(i % count)
			w.changeCluster(func() { w.secrets[name] = w.secrets["large"] })
			if _, err := w.server.agent.Secret(w.t.Context(), name); err != nil {
				w.t.Fatal(err)
			}
		}
		if w.reads <= count || w.reads == 2*count {
			w.t.Errorf("%d reads at the cluster: the cache must keep most of %d secrets, and not all", w.reads, count)
		}
	})
}

// After its build is revoked, the agent serves neither cached secrets nor keys, until the policy allows it again.
func TestRevocationClearsCache(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "hunter2")
		w.wantReply(200, "hunter2", "GET secret/data/db")
		w.wantReply(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":""}`)
		w.changeCluster(func() { w.refusal = api.CodePolicyDenied })
		time.Sleep(5*time.Second + 10*time.Millisecond)
		for _, away := range []bool{false, true} { // an outage after the revocation must not restore access
			w.changeCluster(func() { w.unreachable = away })
			w.wantReply(403, "refuses this guest", "GET secret/data/db")
			w.wantReply(403, "refuses this guest", "GET secret/data/none")
			w.wantReply(403, "refuses this guest", `PUT transit/encrypt/k {"plaintext":""}`)
			w.wantReply(503, `"sealed":true`, "GET sys/health")
			time.Sleep(time.Minute)
		}
		w.changeCluster(func() { w.refusal, w.unreachable = "", false })
		time.Sleep(11 * time.Second)
		w.wantReply(200, "hunter2", "GET secret/data/db")
		synctest.Wait()
		if w.reads != 2 || strings.Contains(w.log.String(), "hunter2") || strings.Count(w.log.String(), "stopped serving") != 1 {
			w.t.Errorf("got %d reads, want 2, and one logged stop without the secret:\n%s", w.reads, &w.log)
		}
	})
}

// During a cluster outage, the agent serves cached secrets and keys for agent.DefaultOffline, and then returns 503.
func TestLongClusterOutage(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "hunter2")
		w.wantReply(200, "hunter2", "GET secret/data/db")
		encrypted := w.wantReply(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":"aGk="}`)
		decrypt := fmt.Sprintf(`PUT transit/decrypt/k {"ciphertext":%q}`, encrypted["ciphertext"])
		w.changeCluster(func() { w.unreachable = true })
		time.Sleep(agent.DefaultOffline - time.Minute)
		began := time.Now()
		for range 10 {
			w.wantReply(200, "hunter2", "GET secret/data/db")
		}
		if waited := time.Since(began); waited > time.Second {
			w.t.Errorf("ten reads have waited for %s", waited)
		}
		w.wantReply(200, "aGk=", decrypt)
		w.wantReply(503, "not available", "GET secret/data/other")
		for _, wait := range []time.Duration{time.Minute, 45 * time.Minute} {
			time.Sleep(wait)
			w.wantReply(503, "has not answered for 15m", "GET secret/data/db")
			w.wantReply(503, "has not answered for 15m", decrypt)
		}
		w.changeCluster(func() { w.unreachable = false })
		time.Sleep(11 * time.Second)
		w.wantReply(200, "hunter2", "GET secret/data/db")
	})
}

func TestOldVersionIsRefused(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 2, "new")
		w.wantReply(200, "new", "GET secret/data/db")
		w.putSecret("db", 1, "old")
		time.Sleep(2 * time.Minute)
		w.wantReply(200, `"value":"new"`, "GET secret/data/db")
		time.Sleep(time.Hour)
		w.wantReply(503, "older than version 2", "GET secret/data/db")
		w.changeCluster(func() { w.secrets["db"].Epoch = 2 }) // approvers have confirmed it after a recovery
		w.wantReply(200, `"value":"old"`, "GET secret/data/db")
	})
}

func TestRefusalsAreNever404(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for _, c := range []struct {
			code   api.Code
			status int
		}{{api.CodeNotFound, 400}, {api.CodeUnconfirmed, 503}, {api.CodeQuota, 429}, {api.CodeNoQuorum, 503},
			{api.CodeEvidenceRefused, 503}, {api.CodePolicyDenied, 403}} {
			w.changeCluster(func() { w.refusal = c.code })
			w.wantReply(c.status, `"errors":["`, "GET secret/data/db")
			w.wantReply(c.status, `"errors":["`, "LIST secret/metadata/")
		}
	})
}

// During an outage the agent serves cached values. Once the outage ends, it must serve current ones again.
func TestNoOldSecretAfterAShortOutage(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for _, name := range []string{"db", "mail", "control"} {
			w.putSecret(name, 1, "leaked")
			w.wantReply(200, "leaked", "GET secret/data/"+name)
		}
		time.Sleep(2 * time.Minute)
		w.changeCluster(func() { w.unreachable = true })
		w.wantReply(200, "leaked", "GET secret/data/db")
		w.wantReply(200, "leaked", "GET secret/data/mail")
		time.Sleep(10 * time.Second)
		w.changeCluster(func() { w.unreachable = false })
		time.Sleep(time.Minute)

		w.putSecret("db", 2, "changed")
		w.putSecret("control", 2, "changed")
		w.changeCluster(func() { delete(w.secrets, "mail") })
		time.Sleep(10 * time.Minute) // then the service starts again, and reads each secret once
		w.wantReply(200, "changed", "GET secret/data/control")
		w.wantReply(200, "changed", "GET secret/data/db")
		w.wantReply(404, "[]", "GET secret/data/mail")
	})
}

// Spring asks for several paths at its start, and most of them do not exist.
func TestKnownOutageFailsRequestsAtOnce(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.changeCluster(func() { w.unreachable = true })
		time.Sleep(5 * time.Minute)
		began := time.Now()
		w.wantReply(503, "not available", "GET secret/data/application")
		if waited := time.Since(began); waited > 2*time.Second {
			w.t.Errorf("the 503 took %s, five minutes after the agent has noticed the outage", waited)
		}
	})
}

func TestNoOldSecretFromASlowCluster(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "leaked")
		w.wantReply(200, "leaked", "GET secret/data/db")
		w.putSecret("db", 2, "changed")
		w.changeCluster(func() { w.slow = 2 * time.Second })
		time.Sleep(10 * time.Minute)
		w.wantReply(200, "changed", "GET secret/data/db")
	})
}

// The agent's status check makes two calls within 5 seconds, so it fails against a slow cluster that still answers single reads in
// time. Reads must then return the current value.
func TestNoOldSecretWhileOnlyTheChecksFail(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "leaked")
		w.wantReply(200, "leaked", "GET secret/data/db")
		w.putSecret("db", 2, "changed")
		w.changeCluster(func() { w.slow = 3 * time.Second })
		time.Sleep(10 * time.Minute)
		w.wantReply(200, "changed", "GET secret/data/db")
	})
}

func TestRequestsOutlastAPause(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "hunter2")
		w.changeCluster(func() { w.unreachable = true })
		var programs sync.WaitGroup
		for i := range 27 { // a pause of 20 seconds, and an election between regions
			programs.Go(func() { w.wantReply(200, "hunter2", "GET secret/data/db") })
			programs.Go(func() { w.wantReply(200, "vault:v1:", fmt.Sprintf(`PUT transit/encrypt/k%d {"plaintext":""}`, i)) })
			time.Sleep(time.Second)
		}
		w.changeCluster(func() { w.unreachable = false })
		programs.Wait()
	})
}

// The list is cached for 10 seconds and a value for a minute. A version that the list shows must still be readable at once.
func TestVersionListedInMetadataCanBeRead(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "one")
		w.wantReply(200, "one", "GET secret/data/db")
		w.putSecret("db", 2, "two")
		time.Sleep(15 * time.Second)
		w.wantReply(200, `"current_version":2`, "GET secret/metadata/db")
		w.wantReply(200, "two", "GET secret/data/db?version=2")
		w.putSecret("db", 3, "three") // the writer tells the service at once
		time.Sleep(time.Second)
		w.wantReply(200, "three", "GET secret/data/db?version=3")
		w.wantReply(404, "[]", "GET secret/data/db?version=4")
		if w.reads != 3 {
			w.t.Errorf("%d reads of three versions; want 3", w.reads)
		}
		w.changeCluster(func() { w.unreachable = true })
		time.Sleep(time.Second)
		w.wantReply(503, "not available", "GET secret/data/db?version=4")
		w.wantReply(200, "three", "GET secret/data/db")
	})
}

func TestEveryListedSecretCanBeRead(t *testing.T) {
	withFixture(t, func(w *fixture) {
		longest := strings.Repeat("n", 128)
		names := []string{"db", "acme/shop", "acme/shop/own", "bank/orders", longest}
		for _, name := range names {
			w.putSecret(name, 1, name)
		}
		for _, name := range names {
			w.wantReply(200, `"value":"`+name+`"`, "GET secret/data/"+name)
		}
		w.wantReply(200, longest, "GET secret/data/acme/shop/"+longest)
	})
}

// The path given to 'claviger secret put' reads that same secret, even if another secret's name begins with the policy's name.
func TestPathWithPolicyPrefixReadsTheSameSecretAsPut(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "short")
		w.putSecret("acme/shop/db", 1, "long")
		w.wantReply(200, `"value":"short"`, "GET secret/data/acme/shop/db")
		w.wantReply(200, `"value":"long"`, "GET secret/data/acme/shop/acme/shop/db")
	})
}
