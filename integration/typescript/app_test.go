package typescript

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestTypeScriptClientApps checks that the client exchanges mail with apps in simulated enclaves, in Node and in Chromium. This test serves
// the apps, and a clock that can be advanced by days. The checks are in clients/typescript/test/app.ts.
func TestTypeScriptClientApps(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	var days atomic.Int64
	clock := func() time.Time { return time.Now().Add(time.Duration(days.Load()) * 24 * time.Hour) }
	world := sim.NewWorld([32]byte{3}, clock)
	image := sim.App("shop")
	vectors, err := os.ReadFile("../../enclave/mail/testdata/v2.json")
	if err != nil {
		t.Fatal(err)
	}
	root := world.Root().ID()
	code := image.MREnclave()
	app := http.NewServeMux()
	codes := []map[string]any{{"mrenclave": hex.EncodeToString(code[:])}}
	for _, kind := range []enclave.Kind{enclave.SNP, enclave.AzureSNP, enclave.AzureTDX} {
		other := image
		other.Kind = kind
		launch := other.Measurement()
		pcrs := map[int]string{}
		for _, n := range attest.AzureBootPCRs() {
			pcrs[n] = fmt.Sprintf("%x", other.PCR(n))
		}
		codes = append(codes, map[enclave.Kind]map[string]any{
			enclave.SNP:      {"measurement": hex.EncodeToString(launch[:]), "kernelHashes": true},
			enclave.AzureSNP: {"measurement": hex.EncodeToString(launch[:]), "pcrs": pcrs}, enclave.AzureTDX: {"mrtd": hex.EncodeToString(launch[:]), "pcrs": pcrs},
		}[kind])
		app.Handle("/app/enclave/"+string(kind)+"/", startShop(t, world, other, mail.X25519, mailbox.Limits{}))
	}
	input, err := json.Marshal(map[string]any{"vectors": json.RawMessage(vectors), "policy": map[string]any{"code": codes, "simulatedRoot": hex.EncodeToString(root[:])}})
	if err != nil {
		t.Fatal(err)
	}
	app.Handle("/app/enclave/", startShop(t, world, image, mail.X25519, mailbox.Limits{}))
	app.Handle("/app/enclave/p256/", startShop(t, world, image, mail.P256, mailbox.Limits{}))
	app.Handle("/app/enclave/small/", startShop(t, world, image, mail.X25519, mailbox.Limits{Remembered: 4}))
	app.Handle("/app/enclave/few/", startShop(t, world, image, mail.X25519, mailbox.Limits{Posts: 5}))
	app.Handle("/app/enclave/rotating/", startRotatingShop(t, world, image))
	app.HandleFunc("/app/clock", func(w http.ResponseWriter, r *http.Request) {
		if n, err := strconv.Atoi(r.URL.Query().Get("days")); err == nil {
			days.Add(int64(n))
		}
		fmt.Fprint(w, clock().UnixMilli())
	})
	for name, answer := range runTypeScript(t, repo.TypeScriptClient+"/test/app.ts", input, app) {
		var got struct {
			Checks int
			Failed []string
		}
		if err := json.Unmarshal(answer, &got); err != nil || got.Checks < 25 || len(got.Failed) > 0 {
			t.Errorf("%s ran %d checks, want at least 25 and no failure (parse error: %v): %s %.500s", name, got.Checks, err, strings.Join(got.Failed, "\n"), answer)
		}
		t.Logf("%s: %d checks", name, got.Checks)
	}
}

// startRotatingShop returns an app whose mail key can change. A request to .../rotate adds a key, and one to .../retire drops all but the
// newest. The topic "add" responds with everything that the sender has sent so far.
func startRotatingShop(t *testing.T, world *sim.World, image sim.Image) http.Handler {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Error(err)
		}
	}
	machine, err := world.Machine("m")
	must(err)
	launched, err := machine.Launch(image)
	must(err)
	key, err := secret.Random(32)
	must(err)
	store, err := persist.Create(t.Context(), persist.Options{Files: persisttest.NewFiles(), Name: "shop", Key: key, NoFreshnessUnsafe: true})
	must(err)
	var live atomic.Pointer[[]*mail.Identity]
	box, err := mailbox.New(mailbox.Config{
		Versions: func(context.Context, bool) ([]*mail.Identity, error) { return *live.Load(), nil }, Store: store, Clock: world.Now,
		Topics: map[string]mailbox.Topic{"add": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			text, _, err := tx.Get(l.Sender.Bytes())
			text = append(text, l.Body...)
			return errors.Join(err, tx.Put(l.Sender.Bytes(), text), tx.Answer(l, text))
		}}},
	})
	must(err)
	t.Cleanup(func() { box.Close(); _ = store.Close() })
	var host atomic.Pointer[webhost.Host]
	rotate := func(older ...*mail.Identity) {
		key, err := secret.Random(32)
		must(err)
		id, err := mail.NewIdentity(key)
		must(err)
		source, err := attested.NewSource(attested.Config{
			Quote: launched.Quote, Collateral: world.Collateral, KeyType: mail.X25519.String(), PublicKey: id.Recipient().Bytes(), Clock: world.Now,
		})
		must(err)
		next, err := webhost.New(webhost.Config{Attestation: source, Mailbox: box})
		must(err)
		live.Store(new(append([]*mail.Identity{id}, older...)))
		host.Store(next)
	}
	rotate()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path.Base(r.URL.Path) {
		case "rotate":
			rotate(*live.Load()...)
		case "retire":
			live.Store(new((*live.Load())[:1]))
		default:
			host.Load().ServeHTTP(w, r)
		}
	})
}

// startShop launches an app in a simulated enclave, and returns its web host. The topic "echo" returns the message, "deny" refuses it,
// "count" counts the sender's messages, and "later" responds asynchronously.
func startShop(t *testing.T, world *sim.World, image sim.Image, suite mail.Suite, limits mailbox.Limits) http.Handler {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	machine, err := world.Machine("m")
	must(err)
	launched, err := machine.Launch(image)
	must(err)
	key, err := secret.Random(32)
	must(err)
	id, err := mail.NewIdentityOf(suite, key)
	must(err)
	store, err := persist.Create(t.Context(), persist.Options{Files: persisttest.NewFiles(), Name: "shop", Key: key, NoFreshnessUnsafe: true})
	must(err)
	var mu sync.Mutex
	letters := map[mail.SenderKey]int{}
	box, err := mailbox.New(mailbox.Config{Identity: id, Store: store, Limits: limits, Clock: world.Now, Topics: map[string]mailbox.Topic{
		"echo": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error { return tx.Answer(l, l.Body) }},
		"deny": {Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error { return &mailbox.Refusal{Text: "not today"} }},
		"count": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			mu.Lock()
			defer mu.Unlock()
			letters[l.Sender]++
			return tx.Answer(l, []byte(strconv.Itoa(letters[l.Sender])))
		}},
		"later": {},
	}})
	must(err)
	t.Cleanup(func() { box.Close(); _ = store.Close() })
	go func() {
		for {
			l, err := box.Next(context.Background())
			if err != nil {
				return // the box is closed
			}
			if err := l.Acknowledge(context.Background(), func(tx *mailbox.Tx) error { return tx.Answer(l, []byte("an answer")) }); err != nil {
				t.Error(err)
				return
			}
		}
	}()
	source, err := attested.NewSource(attested.Config{
		Quote: launched.Quote, Collateral: world.Collateral, KeyType: suite.String(), PublicKey: id.Recipient().Bytes(), Clock: world.Now,
	})
	must(err)
	host, err := webhost.New(webhost.Config{Attestation: source, Mailbox: box})
	must(err)
	return host
}
