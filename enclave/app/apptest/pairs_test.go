package apptest

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const order = "two chairs"

// pairSite has a program with key pairs, and an outsider of another policy.
type pairSite struct {
	t               *testing.T
	site            *Site
	policy          *Policy
	build           app.Config
	owner, outsider *claviger.Keys
}

func withPairs(t *testing.T, test func(*pairSite, *hostNetwork)) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		p := &pairSite{t: t, site: New(exemptTB{t}), build: app.Config{Name: "orders"}}
		p.policy = p.site.Policy(p.build)
		p.build.Policy = p.policy.Constraint()
		other := app.Config{Name: "billing"}
		other.Policy = p.site.Policy(other).Constraint()
		exposed := *p.site // to outages
		exposed.t = t
		p.owner = mustGet(exposed.Machine("m").Keys(p.build))(t)
		p.outsider = mustGet(exposed.Machine("n").Keys(other))(t)
		test(p, network)
	})
}

func (p *pairSite) address() string { return p.build.Policy + "/orders/inbox" }

func (p *pairSite) encrypt() []byte {
	p.t.Helper()
	return mustGet(p.outsider.Encrypt(p.t.Context(), p.address(), []byte(order)))(p.t)
}

func (p *pairSite) sign() string {
	p.t.Helper()
	return mustGet(p.owner.Sign(p.t.Context(), "inbox", []byte(order)))(p.t)
}

func (p *pairSite) keySet() []byte {
	p.t.Helper()
	return mustGet(p.outsider.JWKS(p.t.Context(), p.address()))(p.t)
}

func (p *pairSite) wantDecrypt(what string, file []byte, want error) {
	p.t.Helper()
	got, err := p.owner.Decrypt(p.t.Context(), "inbox", file)
	if !errors.Is(err, want) || (err == nil) != (string(got) == order) {
		p.t.Errorf("Decrypt of %s = %q, %v; want the error %v", what, got, err, want)
	}
}

// wantErrors makes every call. The outsider's calls need only public keys.
func (p *pairSite) wantErrors(file []byte, ofOwner, ofOutsider error) {
	p.t.Helper()
	check := func(name string, want error, call func(context.Context) (any, error)) {
		p.t.Helper()
		ctx, cancel := context.WithTimeout(p.t.Context(), 20*time.Second)
		defer cancel()
		if _, err := call(ctx); !errors.Is(err, want) {
			p.t.Errorf("%s: got %v, want %v", name, err, want)
		}
	}
	check("Sign", ofOwner, func(ctx context.Context) (any, error) { return p.owner.Sign(ctx, "inbox", nil) })
	check("Decrypt", ofOwner, func(ctx context.Context) (any, error) { return p.owner.Decrypt(ctx, "inbox", file) })
	check("Encrypt", ofOutsider, func(ctx context.Context) (any, error) { return p.outsider.Encrypt(ctx, p.address(), nil) })
	check("Recipient", ofOutsider, func(ctx context.Context) (any, error) { return p.outsider.Recipient(ctx, p.address()) })
	check("JWKS", ofOutsider, func(ctx context.Context) (any, error) { return p.outsider.JWKS(ctx, p.address()) })
}

// indexOfSigner returns the position of the key in a JWK Set that verifies a JWS, or -1.
func indexOfSigner(t *testing.T, set []byte, jws string) int {
	var parsed struct{ Keys []struct{ X string } }
	mustSucceed(t, json.Unmarshal(set, &parsed))
	end := strings.LastIndex(jws, ".")
	signature := mustGet(base64.RawURLEncoding.DecodeString(jws[end+1:]))(t)
	return slices.IndexFunc(parsed.Keys, func(key struct{ X string }) bool {
		return ed25519.Verify(mustGet(base64.RawURLEncoding.DecodeString(key.X))(t), []byte(jws[:end]), signature)
	})
}

func (p *pairSite) wantSigner(what string, set []byte, jws string, want int) {
	p.t.Helper()
	if got := indexOfSigner(p.t, set, jws); got != want {
		p.t.Errorf("the key of %s is at position %d of the set, want %d", what, got, want)
	}
}

func TestPairsFollowTheVersions(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		oldFile, oldJWS := p.encrypt(), p.sign()
		p.wantSigner("the first signature", p.keySet(), oldJWS, 0)
		p.wantDecrypt("the first file", oldFile, nil)
		identity := mustGet(p.owner.Identity(p.t.Context(), "inbox", 1))(p.t)
		mustGet(age.Decrypt(bytes.NewReader(oldFile), identity))(p.t)

		p.policy.Rotate()
		time.Sleep(leaseTime)
		newFile, newJWS := p.encrypt(), p.sign()
		p.wantSigner("a new signature", p.keySet(), newJWS, 0)
		p.wantSigner("an old signature", p.keySet(), oldJWS, 1)
		p.wantDecrypt("an old file", oldFile, nil)

		p.policy.Disable()
		time.Sleep(leaseTime)
		p.wantSigner("a signature of a disabled version", p.keySet(), oldJWS, -1)
		p.wantDecrypt("a file of a disabled version", oldFile, claviger.ErrForeign)
		p.wantDecrypt("a new file", newFile, nil)

		p.policy.Enable()
		time.Sleep(time.Millisecond)
		p.wantDecrypt("a file of an enabled version", oldFile, nil)
	})
}

func TestPairsAgreeRightAfterARotation(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		time.Sleep(leaseTime)
		p.sign()
		time.Sleep(leaseTime / 2)
		mustGet(p.owner.JWKS(p.t.Context(), "inbox"))(p.t)
		p.policy.Rotate()
		p.wantDecrypt("a file whose sender has seen the rotation first", p.encrypt(), nil)
		jws := p.sign()
		p.wantSigner("the program's own signature", mustGet(p.owner.JWKS(p.t.Context(), "inbox"))(p.t), jws, 0)
	})
}

func TestPairsNeedARecentAnswer(t *testing.T) {
	withPairs(t, func(p *pairSite, network *hostNetwork) {
		file := p.encrypt()
		p.wantErrors(file, nil, nil)
		network.setOutage(silentOutage)
		time.Sleep(leaseTime)
		p.wantErrors(file, claviger.ErrUnavailable, claviger.ErrUnavailable)
		network.setOutage(noOutage)
		p.wantErrors(file, nil, nil)

		p.policy.Allow()
		time.Sleep(leaseTime)
		p.wantErrors(file, claviger.ErrDenied, nil)
		mustSucceed(p.t, p.owner.Close(), p.outsider.Close())
		p.wantErrors(file, claviger.ErrClosed, claviger.ErrClosed)
	})
}

func TestPairsWaitForTheRepairOfALostRotation(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		restore := cutPowerAndTakeSnapshot(p.t, p.site)
		p.policy.Rotate()
		time.Sleep(settlingTime)
		file, jws := p.encrypt(), p.sign()
		p.wantErrors(file, nil, nil)
		restore()
		time.Sleep(leaseTime)
		p.wantErrors(file, claviger.ErrUnconfirmed, claviger.ErrUnconfirmed)

		p.policy.Rotate()
		confirmPolicy(p.t, p.policy)
		time.Sleep(settlingTime)
		p.wantDecrypt("a file of the repeated version", file, nil)
		p.wantSigner("a signature of the repeated version", p.keySet(), jws, 0)
	})
}

func TestPairsFollowTheKeyNamesOfThePolicy(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		file := p.encrypt()
		p.wantErrors(file, nil, nil)
		document := mustGet(p.policy.documentFor([]app.Config{p.build}))(p.t)
		document.Keys = []govern.KeyRule{{Name: "orders/seal"}}
		mustSucceed(p.t, p.policy.submitNextStatement(func(st *govern.Statement, _ *api.Policy) {
			st.Kind = govern.Change
			st.Document = document
		}))
		time.Sleep(30 * time.Minute)
		p.wantErrors(file, claviger.ErrDenied, claviger.ErrDenied)

		before := countRequests(p.t, p.site)
		for range 100 {
			p.wantDecrypt("a file for a refused name", file, claviger.ErrDenied)
		}
		if got := countRequests(p.t, p.site) - before; got > 50 {
			p.t.Errorf("100 refused calls have caused %d requests, want at most 50", got)
		}
	})
}

func TestBadAgeFilesHaveOneErrorEach(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		ctx, file := p.t.Context(), p.encrypt()
		own := mustGet(age.ParseX25519Recipient(mustGet(p.owner.Recipient(ctx, "inbox"))(p.t)))(p.t)
		withRecipients := func(count int) []byte {
			other := mustGet(age.GenerateX25519Identity())(p.t).Recipient()
			recipients := append(slices.Repeat([]age.Recipient{other}, count-1), own)
			return mustGet(io.ReadAll(mustGet(age.EncryptReader(strings.NewReader(order), recipients...))(p.t)))(p.t)
		}
		headerEnd := bytes.Index(file, []byte("\n--- ")) + 49
		const stanza = "-> X25519 "
		p.wantDecrypt("16 recipients", withRecipients(16), nil)
		p.wantDecrypt("17 recipients", withRecipients(17), claviger.ErrFormat)
		p.wantDecrypt("nothing", nil, claviger.ErrFormat)
		p.wantDecrypt("a sealed blob", mustGet(p.owner.Seal(ctx, nil, nil))(p.t), claviger.ErrFormat)
		p.wantDecrypt("half a header", file[:headerEnd/2], claviger.ErrFormat)
		p.wantDecrypt("a malformed recipient", bytes.Replace(file, []byte(stanza), []byte(stanza+"x "), 1), claviger.ErrFormat)
		p.wantDecrypt("another pair's file", mustGet(p.owner.Encrypt(ctx, "other", []byte(order)))(p.t), claviger.ErrForeign)
		p.wantDecrypt("an added recipient", bytes.Replace(file, []byte(stanza), []byte("-> other\n\n"+stanza), 1), claviger.ErrDamaged)
		p.wantDecrypt("only a header", file[:headerEnd], claviger.ErrDamaged)
		p.wantDecrypt("a truncated file", file[:len(file)-1], claviger.ErrDamaged)
		p.wantDecrypt("an extended file", append(slices.Clone(file), 0), claviger.ErrDamaged)
		if _, err := p.owner.Decrypt(ctx, "inbox", []byte(order+"\n")); err == nil || strings.Contains(err.Error(), order) {
			p.t.Errorf("Decrypt of a plaintext: got %v, want an error that does not quote it", err)
		}
	})
}

func TestForeignAgeFilesCauseFewRequests(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		foreign := mustGet(p.owner.Encrypt(p.t.Context(), "other", nil))(p.t)
		began, before := time.Now(), countRequests(p.t, p.site)
		for range 100 {
			p.wantDecrypt("another pair's file", foreign, claviger.ErrForeign)
		}
		took := time.Since(began)
		if got, limit := countRequests(p.t, p.site)-before, 20+2*int(took.Seconds()); got > limit {
			p.t.Errorf("%d requests in %v, want at most %d", got, took, limit)
		}
	})
}

func TestSendersCannotLowerTheHoldOfAPair(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		oldFile := p.encrypt()
		p.policy.Rotate()
		time.Sleep(leaseTime)
		p.wantDecrypt("another pair's file", mustGet(p.owner.Encrypt(p.t.Context(), "other", nil))(p.t), claviger.ErrForeign)
		p.wantDecrypt("an old file", oldFile, nil)
		if holders := holdersOfKind(p.t, p.policy, api.HolderNamed); len(holders) != 1 || holders[0].Counter != 2 {
			p.t.Errorf("got the holders %+v, want the pair at version 2", holders)
		}
	})
}

func TestDecryptTriesSixteenVersions(t *testing.T) {
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		file := p.encrypt()
		for range 15 {
			p.policy.Rotate()
		}
		time.Sleep(leaseTime)
		p.wantDecrypt("the 16th newest version", file, nil)
		p.policy.Rotate()
		time.Sleep(leaseTime)
		p.wantDecrypt("the 17th newest version", file, claviger.ErrForeign)
	})
}

func TestMorePairsThanTheRingKeeps(t *testing.T) {
	testtier.Long(t)
	withPairs(t, func(p *pairSite, _ *hostNetwork) {
		for i := range 140 {
			name := fmt.Sprint("pair", i%70)
			jws := mustGet(p.owner.Sign(p.t.Context(), name, nil))(p.t)
			p.wantSigner(name, mustGet(p.owner.JWKS(p.t.Context(), name))(p.t), jws, 0)
		}
	})
}

// Senders get the policy's own key, also for a name whose first version was handed over.
func TestPairIgnoresAHandedOverKey(t *testing.T) {
	t.Parallel()
	site, first, ctx := New(t), app.Config{Name: "orders"}, t.Context()
	next := first
	next.Version = "2"
	m := site.Machine("m")
	running := m.Start(first)
	keyOf(t, running.App, "inbox", "age")
	running.Stop()
	policy := site.Policy(first, next)
	policy.Inherit(first)
	m.Start(first).Stop() // the approver signs the offer
	next.Policy = policy.Constraint()

	keys := mustGet(m.Keys(next))(t)
	file := mustGet(keys.Encrypt(ctx, "inbox", []byte(order)))(t)
	mustGet(keys.Decrypt(ctx, "inbox", file))(t)
	if _, err := age.Decrypt(bytes.NewReader(file), mustGet(keys.Identity(ctx, "inbox", 1))(t)); err == nil {
		t.Error("control: Identity does not return a handed-over key")
	}
}
