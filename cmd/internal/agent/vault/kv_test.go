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
	inWorld(t, func(w *world) {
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
			w.put(fmt.Sprint("db/v.", i), 1, c[0])
			w.want(200, `{"data":{"data":`+c[1]+`,"metadata":{"version":1,`, fmt.Sprint("GET secret/data/db/v.", i))
		}
	})
}

func TestKVRoutes(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 2, "x")
		w.put("db/user", 1, "x")
		w.put("db/more/deep", 1, "x")
		w.put("gone", 2, "")
		w.change(func() { w.secrets["gone"].Deleted = true })
		w.want(404, `{"data":null,"metadata":{"version":2,`, "GET secret/data/gone")
		w.want(200, `"version":2`, "GET secret/data/db?version=2")
		w.want(200, `"version":2`, "GET secret/data/db?version=0")
		w.want(400, "only the newest", "GET secret/data/db?version=1")
		w.want(404, `{"errors":[]}`, "GET secret/data/db?version=3")
		w.want(404, `{"errors":[]}`, "GET secret/data/none")
		w.want(400, "not a number", "GET secret/data/db?version=x")
		w.want(400, "depth", "GET secret/data/db?depth=1")
		for _, name := range []string{"caf%C3%A9", "application,prod", "shop/prod,eu", "my%20app", "db/", "bank/orders"} {
			w.want(404, `{"errors":[]}`, "GET secret/data/"+name)
			w.want(404, `{"errors":[]}`, "GET secret/metadata/"+name)
		}
		w.want(400, "version 2", "GET secret/db")
		w.want(200, `"current_version":2`, "GET secret/metadata/db")
		w.want(200, `["db","db/"]`, "LIST secret/metadata")
		w.want(200, `["more/","user"]`, "GET secret/metadata/db?list=true")
		w.want(404, `[]`, "LIST secret/metadata/none/")
		w.want(200, `"version":"2"`, "GET sys/internal/ui/mounts/secret/db")
		w.want(200, `"renewable":false`, "GET auth/token/lookup-self")
		w.want(400, "not renewable", "PUT auth/token/renew-self")
		w.want(403, "claviger secret put", `POST secret/data/db {"data":{}}`)
		w.want(403, "only the mounts", "GET sys/internal/ui/mounts/kv/db")
		w.want(403, "only the mounts", "GET kv/data/db")
		w.want(400, "namespaces", "GET secret/data/db", "X-Vault-Namespace", "acme")
		w.want(400, "wrap", "GET secret/data/db", "X-Vault-Wrap-TTL", "1m")
		w.want(200, `"value"`, "GET secret/data/db", "X-Vault-Token", "", "Authorization", "Bearer "+testToken)
	})
}

func TestPathsWithTheNameOfAPolicy(t *testing.T) {
	inWorld(t, func(w *world) {
		for _, name := range []string{"db", "pay/key", "acme/shop/twice", "bank/orders/mine"} {
			w.put(name, 1, name)
		}
		for path, value := range map[string]string{"db": "db", "acme/shop/db": "db", "acme/shop/pay/key": "pay/key",
			"acme/shop/twice": "acme/shop/twice", "bank/orders/mine": "bank/orders/mine"} {
			w.want(200, `"value":"`+value+`"`, "GET secret/data/"+path)
			w.want(200, `"current_version":1`, "GET secret/metadata/"+path)
		}
		w.want(200, `"db","pay/"]`, "LIST secret/metadata/acme/shop")
		w.want(200, `["key"]`, "LIST secret/metadata/acme/shop/pay/")
		w.want(404, "[]", "GET secret/data/acme/shop")
		w.want(404, "[]", "GET secret/data/acme/shop/none")
		w.want(404, "[]", "GET secret/data/application/dev") // Spring asks for its profiles
		for _, request := range []string{"GET secret/data/bank/orders/db", "GET secret/metadata/bank/orders/db", "LIST secret/metadata/bank/orders/db/"} {
			w.want(403, "only the secrets of acme/shop", request)
		}
		w.change(func() { w.away = true })
		time.Sleep(5 * time.Minute)
		w.want(200, `"value":"db"`, "GET secret/data/acme/shop/db")
		w.want(503, "not available", "GET secret/data/bank/orders/db")
	})
}

func TestFirstReadsShareOneRequest(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "one")
		var readers sync.WaitGroup
		for range 100 {
			readers.Go(func() { w.want(200, "one", "GET secret/data/db") })
		}
		readers.Wait()
		if w.reads != 1 {
			w.t.Errorf("%d reads at the cluster; want 1", w.reads)
		}
		w.put("db", 2, "two")
		time.Sleep(time.Minute)
		w.want(200, "two", "GET secret/data/db")
		w.change(func() { delete(w.secrets, "db") })
		time.Sleep(time.Minute)
		w.want(404, "[]", "GET secret/data/db")
	})
}

func TestCacheIsBounded(t *testing.T) {
	inWorld(t, func(w *world) {
		const count = 1100 // of 64 KiB
		w.put("large", 1, strings.Repeat("x", api.MaxSecret))
		for i := range 2 * count {
			name := fmt.Sprint(i % count)
			w.change(func() { w.secrets[name] = w.secrets["large"] })
			if _, err := w.server.agent.Secret(w.t.Context(), name); err != nil {
				w.t.Fatal(err)
			}
		}
		if w.reads <= count || w.reads == 2*count {
			w.t.Errorf("%d reads at the cluster: the cache must keep most of %d secrets, and not all", w.reads, count)
		}
	})
}

func TestShutOutBetweenTwoReads(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "hunter2")
		w.want(200, "hunter2", "GET secret/data/db")
		w.want(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":""}`)
		w.change(func() { w.refusal = api.CodePolicyDenied })
		time.Sleep(5*time.Second + 10*time.Millisecond)
		for _, away := range []bool{false, true} { // an outage after the revocation must not restore access
			w.change(func() { w.away = away })
			w.want(403, "refuses this guest", "GET secret/data/db")
			w.want(403, "refuses this guest", "GET secret/data/none")
			w.want(403, "refuses this guest", `PUT transit/encrypt/k {"plaintext":""}`)
			w.want(503, `"sealed":true`, "GET sys/health")
			time.Sleep(time.Minute)
		}
		w.change(func() { w.refusal, w.away = "", false })
		time.Sleep(11 * time.Second)
		w.want(200, "hunter2", "GET secret/data/db")
		synctest.Wait()
		if w.reads != 2 || strings.Contains(w.log.String(), "hunter2") || strings.Count(w.log.String(), "stopped serving") != 1 {
			w.t.Errorf("got %d reads, want 2, and one logged stop without the secret:\n%s", w.reads, &w.log)
		}
	})
}

func TestClusterAwayForAnHour(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "hunter2")
		w.want(200, "hunter2", "GET secret/data/db")
		w.want(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":""}`)
		w.change(func() { w.away = true })
		time.Sleep(agent.DefaultOffline - time.Minute)
		began := time.Now()
		for range 10 {
			w.want(200, "hunter2", "GET secret/data/db")
		}
		if waited := time.Since(began); waited > time.Second {
			w.t.Errorf("ten reads have waited for %s", waited)
		}
		w.want(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":""}`)
		w.want(503, "not available", "GET secret/data/other")
		for _, wait := range []time.Duration{time.Minute, 45 * time.Minute} {
			time.Sleep(wait)
			w.want(503, "has not answered for 15m", "GET secret/data/db")
			w.want(503, "has not answered for 15m", `PUT transit/encrypt/k {"plaintext":""}`)
		}
		w.change(func() { w.away = false })
		time.Sleep(11 * time.Second)
		w.want(200, "hunter2", "GET secret/data/db")
	})
}

func TestOldVersionIsRefused(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 2, "new")
		w.want(200, "new", "GET secret/data/db")
		w.put("db", 1, "old")
		time.Sleep(2 * time.Minute)
		w.want(200, `"value":"new"`, "GET secret/data/db")
		time.Sleep(time.Hour)
		w.want(503, "older than version 2", "GET secret/data/db")
		w.change(func() { w.secrets["db"].Epoch = 2 }) // approvers have confirmed it after a recovery
		w.want(200, `"value":"old"`, "GET secret/data/db")
	})
}

func TestRefusalsAreNever404(t *testing.T) {
	inWorld(t, func(w *world) {
		for _, c := range []struct {
			code   api.Code
			status int
		}{{api.CodeNotFound, 400}, {api.CodeUnconfirmed, 503}, {api.CodeQuota, 429}, {api.CodeNoQuorum, 503},
			{api.CodeEvidenceRefused, 503}, {api.CodePolicyDenied, 403}} {
			w.change(func() { w.refusal = c.code })
			w.want(c.status, `"errors":["`, "GET secret/data/db")
			w.want(c.status, `"errors":["`, "LIST secret/metadata/")
		}
	})
}

// During an outage the agent serves cached values. Once the outage ends, it must serve current ones again.
func TestNoOldSecretAfterAShortOutage(t *testing.T) {
	inWorld(t, func(w *world) {
		for _, name := range []string{"db", "mail", "control"} {
			w.put(name, 1, "leaked")
			w.want(200, "leaked", "GET secret/data/"+name)
		}
		time.Sleep(2 * time.Minute)
		w.change(func() { w.away = true })
		w.want(200, "leaked", "GET secret/data/db")
		w.want(200, "leaked", "GET secret/data/mail")
		time.Sleep(10 * time.Second)
		w.change(func() { w.away = false })
		time.Sleep(time.Minute)

		w.put("db", 2, "changed")
		w.put("control", 2, "changed")
		w.change(func() { delete(w.secrets, "mail") })
		time.Sleep(10 * time.Minute) // then the service starts again, and reads each secret once
		w.want(200, "changed", "GET secret/data/control")
		w.want(200, "changed", "GET secret/data/db")
		w.want(404, "[]", "GET secret/data/mail")
	})
}

// Spring asks for several paths at its start, and most of them do not exist.
func TestKnownOutageFailsRequestsAtOnce(t *testing.T) {
	inWorld(t, func(w *world) {
		w.change(func() { w.away = true })
		time.Sleep(5 * time.Minute)
		began := time.Now()
		w.want(503, "not available", "GET secret/data/application")
		if waited := time.Since(began); waited > 2*time.Second {
			w.t.Errorf("the 503 took %s, five minutes after the agent has noticed the outage", waited)
		}
	})
}

func TestNoOldSecretFromASlowCluster(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "leaked")
		w.want(200, "leaked", "GET secret/data/db")
		w.put("db", 2, "changed")
		w.change(func() { w.slow = 2 * time.Second })
		time.Sleep(10 * time.Minute)
		w.want(200, "changed", "GET secret/data/db")
	})
}

// The agent's status check makes two calls within 5 seconds, so it fails against a slow cluster that still answers single reads in
// time. Reads must then return the current value.
func TestNoOldSecretWhileOnlyTheChecksFail(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "leaked")
		w.want(200, "leaked", "GET secret/data/db")
		w.put("db", 2, "changed")
		w.change(func() { w.slow = 3 * time.Second })
		time.Sleep(10 * time.Minute)
		w.want(200, "changed", "GET secret/data/db")
	})
}

func TestRequestsOutlastAPause(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "hunter2")
		w.change(func() { w.away = true })
		var programs sync.WaitGroup
		for i := range 27 { // a pause of 20 seconds, and an election between regions
			programs.Go(func() { w.want(200, "hunter2", "GET secret/data/db") })
			programs.Go(func() { w.want(200, "vault:v1:", fmt.Sprintf(`PUT transit/encrypt/k%d {"plaintext":""}`, i)) })
			time.Sleep(time.Second)
		}
		w.change(func() { w.away = false })
		programs.Wait()
	})
}

// The list is cached for 10 seconds and a value for a minute. A version that the list shows must still be readable at once.
func TestVersionListedInMetadataCanBeRead(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "one")
		w.want(200, "one", "GET secret/data/db")
		w.put("db", 2, "two")
		time.Sleep(15 * time.Second)
		w.want(200, `"current_version":2`, "GET secret/metadata/db")
		w.want(200, "two", "GET secret/data/db?version=2")
		w.put("db", 3, "three") // the writer tells the service at once
		time.Sleep(time.Second)
		w.want(200, "three", "GET secret/data/db?version=3")
		w.want(404, "[]", "GET secret/data/db?version=4")
		if w.reads != 3 {
			w.t.Errorf("%d reads of three versions; want 3", w.reads)
		}
		w.change(func() { w.away = true })
		time.Sleep(time.Second)
		w.want(503, "not available", "GET secret/data/db?version=4")
		w.want(200, "three", "GET secret/data/db")
	})
}

func TestEveryListedSecretCanBeRead(t *testing.T) {
	inWorld(t, func(w *world) {
		longest := strings.Repeat("n", 128)
		names := []string{"db", "acme/shop", "acme/shop/own", "bank/orders", longest}
		for _, name := range names {
			w.put(name, 1, name)
		}
		for _, name := range names {
			w.want(200, `"value":"`+name+`"`, "GET secret/data/"+name)
		}
		w.want(200, longest, "GET secret/data/acme/shop/"+longest)
	})
}

// The path given to 'claviger secret put' reads that same secret, even if another secret's name begins with the policy's name.
func TestPathWithPolicyPrefixReadsTheSameSecretAsPut(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put("db", 1, "short")
		w.put("acme/shop/db", 1, "long")
		w.want(200, `"value":"short"`, "GET secret/data/acme/shop/db")
		w.want(200, `"value":"long"`, "GET secret/data/acme/shop/acme/shop/db")
	})
}
