package kds

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/state"
)

var writer = governtest.New(3)

func withWriter(d *govern.Document) { d.Writers = []string{writer.Text()} }

// newSecretWorld has the policy acme/orders with two approvers and a writer.
func newSecretWorld(t *testing.T) *holdWorld {
	t.Parallel()
	w, p := governed(t, orders(3, withWriter))
	return &holdWorld{w, p}
}

func gcmOf(t testing.TB, key []byte) cipher.AEAD {
	return must[cipher.AEAD](t)(cipher.NewGCMWithRandomNonce(must[cipher.Block](t)(aes.NewCipher(key))))
}

func (w *holdWorld) secret(name string) api.SecretRequest {
	return api.SecretRequest{Constraint: bound(w.of).Constraint, Name: name}
}

// draft encrypts a value for the next version. A nil value deletes.
func (w *holdWorld) draft(name string, value []byte) (*govern.SecretStatement, []byte) {
	w.t.Helper()
	d := must[api.SecretDraft](w.t)(w.service.DraftSecret(w.t.Context(), w.secret(name)))
	st := &govern.SecretStatement{Claviger: govern.SecretLabel, Cluster: d.ClusterID, Epoch: d.Epoch, Policy: w.of.ID, PolicyName: d.PolicyName,
		Secret: name, Version: d.Version, Expires: w.clock.Format(time.DateOnly), Delete: value == nil}
	if value == nil {
		return st, nil
	}
	ciphertext := gcmOf(w.t, d.Key).Seal(nil, nil, value, nil)
	st.Format, st.Salt, st.Ciphertext = api.SecretBytes, d.Salt, sha256.Sum256(ciphertext)
	return st, ciphertext
}

func (w *holdWorld) sends(st *govern.SecretStatement, ciphertext []byte, people ...governtest.Person) error {
	w.t.Helper()
	text := must[[]byte](w.t)(st.Marshal())
	_, err := w.service.WriteSecret(w.t.Context(), api.SecretWrite{Statement: string(text), Signatures: governtest.Signatures(text, people...), Ciphertext: ciphertext})
	return err
}

func (w *holdWorld) tryPut(name string, value []byte) error {
	w.t.Helper()
	st, ciphertext := w.draft(name, value)
	return w.sends(st, ciphertext, writer)
}

func (w *holdWorld) put(name string, value []byte) {
	w.t.Helper()
	if err := w.tryPut(name, value); err != nil {
		w.t.Fatal(err)
	}
}

// reads reads a secret, and checks its value, its version and its receipt.
func (w *holdWorld) reads(ev api.Evidence, name string, version uint64, want string) api.SecretReply {
	w.t.Helper()
	reply := must[api.SecretReply](w.t)(w.service.ReadSecret(w.t.Context(), ev, w.secret(name)))
	value := must[[]byte](w.t)(gcmOf(w.t, reply.Key).Open(nil, nil, reply.Ciphertext, nil))
	record := must[*api.Record](w.t)(reply.Receipt.Verify(w.secrets.Identity().Public(), w.id))
	if string(value) != want {
		w.t.Fatalf("secret %s = %q, want %q", name, value, want)
	}
	if reply.Secret.Version != version || record.Counter != version {
		w.t.Fatalf("%s has version %d in the reply and %d in the record, want %d", name, reply.Secret.Version, record.Counter, version)
	}
	if record.Name != name || record.Purpose != api.RecordSecret {
		w.t.Fatalf("record = %+v, want a read of the secret %s", record, name)
	}
	return reply
}

func (w *holdWorld) cannotRead(ev api.Evidence, name string, code api.Code) error {
	w.t.Helper()
	before := w.machine.View().Log
	reply, err := w.service.ReadSecret(w.t.Context(), ev, w.secret(name))
	if !errors.Is(err, &api.Problem{Code: code}) || reply.Key != nil || w.machine.View().Log != before {
		w.t.Fatalf("reading %s: %v, want %s and no record", name, err, code)
	}
	return err
}

// isRefused checks that err contains the given words, and logs it.
func isRefused(t testing.TB, attempt string, err error, words string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), words) {
		t.Errorf("%s: %v, want %q", attempt, err, words)
	}
	t.Logf("%s: %v", attempt, err)
}

func TestSecretVersionsOnlyRise(t *testing.T) {
	w := newSecretWorld(t)
	ev := w.build(1)
	w.cannotRead(ev, "db", api.CodeNoSecret)
	w.put("db", []byte("first\x00\n"))
	w.reads(ev, "db", 1, "first\x00\n")
	w.put("db", []byte{})
	w.reads(ev, "db", 2, "")
	w.put("db", nil)
	w.cannotRead(ev, "db", api.CodeNoSecret)
	isRefused(t, "a second deletion", w.tryPut("db", nil), "has no secret db")
	w.put("db", []byte("third"))
	w.reads(ev, "db", 4, "third")

	var snapshot bytes.Buffer
	must[int64](t)(must[io.WriterTo](t)(w.machine.Snapshot()).WriteTo(&snapshot))
	if bytes.Contains(snapshot.Bytes(), []byte("third")) {
		t.Error("the snapshot contains the secret in plaintext")
	}
}

func TestWhatAWriterTries(t *testing.T) {
	w := newSecretWorld(t)
	w.operates(&api.Team{Name: "bank", Keys: [][]byte{mallory.Wire()}, Policies: 1})
	theirs := orders(3, func(d *govern.Document) {
		d.Policy, d.Approvers = "bank/orders", govern.Approvers{Threshold: 1, Keys: []string{mallory.Text()}}
	})
	must[api.StatementReply](t)(w.governs(&govern.Statement{Kind: govern.Create, Document: theirs}, mallory))
	bank := &holdWorld{w.world, w.policy("bank/orders")}

	first, ciphertext := w.draft("db", []byte("password"))
	isRefused(t, "one of two approvers writes", w.sends(first, ciphertext, alice), "1 of the 2 approvers")
	isRefused(t, "one approver signs twice", w.sends(first, ciphertext, alice, alice), "1 of the 2 approvers")
	isRefused(t, "another team's approver writes", w.sends(first, ciphertext, mallory), "neither a writer nor an approver")
	if err := w.sends(first, ciphertext, alice, bob); err != nil {
		t.Fatal(err)
	}
	isRefused(t, "a writer writes to another team's policy", bank.tryPut("db", []byte("x")), "neither a writer nor an approver")

	st, other := w.draft("db", []byte("x"))
	st.Version = 3
	isRefused(t, "a writer skips a version", w.sends(st, other, writer), "it is at version 1")

	// A writer sees ciphertext on a host's disk, and wants its key.
	for range 8 {
		d := must[api.SecretDraft](t)(w.service.DraftSecret(t.Context(), w.secret("db")))
		if _, err := gcmOf(t, d.Key).Open(nil, nil, ciphertext, nil); err == nil {
			t.Fatal("a draft opens a stored secret")
		}
	}
	copied, _ := bank.draft("db", []byte("x"))
	copied.Salt, copied.Ciphertext = first.Salt, first.Ciphertext
	if err := bank.sends(copied, ciphertext, mallory); err != nil {
		t.Fatal(err)
	}
	got := must[api.SecretReply](t)(w.service.ReadSecret(t.Context(), w.build(1), bank.secret("db")))
	_, err := gcmOf(t, got.Key).Open(nil, nil, ciphertext, nil)
	isRefused(t, "a writer copies ciphertext and salt into the own policy, and reads it there", err, "authentication failed")

	waiting, later := w.draft("db", []byte("later"))
	must[api.StatementReply](t)(w.governs(w.after(govern.Change, func(s *govern.Statement) { s.Document = orders(3) }), alice, bob))
	isRefused(t, "a former writer sends what was signed before", w.sends(waiting, later, writer), "neither a writer nor an approver")
	w.reads(w.build(1), "db", 1, "password")
}

func TestWhatTheHostTriesWithSecrets(t *testing.T) {
	w := newSecretWorld(t)
	ev := w.build(1)
	first, one := w.draft("db", []byte("one"))
	applied := w.machine.Applied()
	for range 2 {
		if err := w.sends(first, one, writer); err != nil || w.machine.Applied() != applied+1 {
			t.Fatalf("a write that is sent twice: got %v, in %d entries; want success with one entry", err, w.machine.Applied()-applied)
		}
	}
	leaked := w.reads(ev, "db", 1, "one")
	second, two := w.draft("db", []byte("two"))
	isRefused(t, "the host swaps the ciphertext", w.sends(second, one, writer), "another ciphertext")
	if err := w.sends(second, two, writer); err != nil {
		t.Fatal(err)
	}
	isRefused(t, "the host sends the old version again", w.sends(first, one, writer), "it is at version 2")
	_, err := gcmOf(t, leaked.Key).Open(nil, nil, two, nil)
	isRefused(t, "the key of version 1 on the ciphertext of version 2", err, "authentication failed")

	held, three := w.draft("db", []byte("three"))
	w.clock = w.clock.Add(24 * time.Hour)
	isRefused(t, "the host holds a write back for a day", w.sends(held, three, writer), "its expiry date")

	for _, purpose := range []string{api.RecordSecret, api.RecordCertificate} {
		req := bound(w.of)
		req.Purpose = purpose
		isRefused(t, "a build asks /v1/keys for the purpose "+purpose, w.refused(purpose, ev, req, api.CodeBadRequest), "unknown purpose")
	}
	isRefused(t, "a debug build reads", w.cannotRead(w.evidence(w.platform("one", attest.StatusUpToDate), app(debug)), "db", api.CodePolicyDenied), "debug")
	relayed := w.build(1)
	relayed.Binding[0]++
	isRefused(t, "the host relays evidence", w.cannotRead(relayed, "db", api.CodeEvidenceRefused), "binding")

	must[api.StatementReply](t)(w.governs(w.after(govern.Change, func(s *govern.Statement) { s.Document = orders(4, withWriter) }), alice, bob))
	isRefused(t, "a build that is shut out reads", w.cannotRead(ev, "db", api.CodePolicyDenied), "REVOKE")
	isRefused(t, "it asks for a name that does not exist", w.cannotRead(ev, "none", api.CodePolicyDenied), "REVOKE")
	_, err = w.service.ListSecrets(t.Context(), ev, api.SecretListRequest{Constraint: bound(w.of).Constraint})
	isRefused(t, "it lists", err, "REVOKE")
	w.reads(w.evidence(w.platform("one", attest.StatusUpToDate), app(func(r *sgx.Report) { r.ISVSVN = 4 })), "db", 2, "two")
}

// The host keeps a node behind. That node learns of the newer version when it applies the record of the read.
func TestANodeThatIsBehindGivesNoOldSecret(t *testing.T) {
	w := newSecretWorld(t)
	ev := w.build(1)
	w.put("db", []byte("old"))
	w.reads(ev, "db", 1, "old")
	catchUp := func(value []byte) {
		w.store.before = func(e state.Entry) error {
			if releases(e) {
				w.store.before = nil
				w.put("db", value)
			}
			return nil
		}
	}
	catchUp([]byte("new"))
	w.reads(ev, "db", 2, "new")
	catchUp(nil)
	if _, err := w.service.ReadSecret(t.Context(), ev, w.secret("db")); !errors.Is(err, &api.Problem{Code: api.CodeNoSecret}) {
		t.Errorf("a deleted secret: got %v, want CodeNoSecret", err)
	}
	w.store.onRead = func() { w.store.onRead = nil; w.put("db", []byte("again")) }
	w.reads(ev, "db", 4, "again")
}

func TestSecretsOutliveRotationAndRetirement(t *testing.T) {
	w := newSecretWorld(t)
	w.put("db", []byte("password"))
	w.reads(w.build(1), "db", 1, "password")
	w.rotate()
	w.retires(w.retirement(1, "", false), "") // the reader holds no counter
	w.reads(w.build(1), "db", 1, "password")
}

func TestSecretsWaitAfterARecoveryWithLoss(t *testing.T) {
	w := newSecretWorld(t)
	w.put("db", []byte("password"))
	w.put("mail", []byte("token"))
	w.reads(w.build(1), "db", 1, "password")
	before, ciphertext := w.draft("db", []byte("of the old epoch"))
	w.admit("a", 1)
	w.recover()
	for _, name := range []string{"db", "mail", "unknown"} {
		w.cannotRead(w.build(1), name, api.CodeUnconfirmed)
	}
	isRefused(t, "a write of the old epoch", w.sends(before, ciphertext, writer), "another epoch")
	w.put("db", []byte("new"))
	w.cannotRead(w.build(1), "db", api.CodeUnconfirmed) // the recovery may have lost a revocation, too
	w.put("lost", nil)
	isRefused(t, "a second deletion", w.tryPut("lost", nil), "has no secret lost")
	list := must[api.SecretList](t)(w.service.ListSecrets(t.Context(), w.build(1), api.SecretListRequest{Constraint: bound(w.of).Constraint}))
	if !list.Unconfirmed || !list.Secrets[0].Unconfirmed || !list.Secrets[1].Unconfirmed {
		t.Errorf("list after the recovery: got %+v, want everything unconfirmed", list)
	}
	must[api.StatementReply](t)(w.governs(w.after(govern.ConfirmRegisters, func(s *govern.Statement) { s.Epoch = 2 }), alice, bob))
	w.reads(w.build(1), "db", 2, "new")
	w.reads(w.build(1), "mail", 1, "token")
	w.cannotRead(w.build(1), "unknown", api.CodeNoSecret)
}

func TestQuotaForSecrets(t *testing.T) {
	w := newSecretWorld(t)
	w.operates(&api.TeamRights{Name: "acme", SecretQuota: api.MaxSecret + 300})
	st, long := w.draft("large", make([]byte, api.MaxSecret+1))
	isRefused(t, "64 KiB and one byte", w.sends(st, long, writer), "65537 bytes, the limit is 65536")
	w.put("large", make([]byte, api.MaxSecret))
	isRefused(t, "above the quota", w.tryPut("small", []byte("x")), "team acme uses 65729 of its 65836 bytes")
	w.operates(&api.TeamRights{Name: "acme"})
	w.put("large", make([]byte, api.MaxSecret)) // a value can still change
	w.put("large", nil)
	if use := must[api.TeamUse](t)(w.service.Team(t.Context(), "acme")); use.Used != 165 {
		t.Errorf("a deleted secret counts %d bytes, want 165", use.Used)
	}
}

func TestWhoListsSecrets(t *testing.T) {
	w := newSecretWorld(t)
	for i := range api.MaxSecretPage + 1 {
		w.put(fmt.Sprintf("s/%03d", i), []byte("value"))
	}
	list := func(by governtest.Person, team, after string) (api.SecretList, error) {
		text := must[[]byte](t)((&govern.Statement{Claviger: govern.Label, Kind: govern.Read, Cluster: w.id, Epoch: 1, Name: team, Expires: w.clock.Format(time.DateOnly)}).Marshal())
		return w.service.ListSecrets(t.Context(), api.Evidence{},
			api.SecretListRequest{Constraint: bound(w.of).Constraint, Statement: string(text), Signature: by.Sign(govern.Namespace, text), After: after})
	}
	page := must[api.SecretList](t)(list(writer, "acme", ""))
	rest := must[api.SecretList](t)(list(alice, "acme", page.Secrets[len(page.Secrets)-1].Name))
	fingerprint := must[govern.Key](t)(govern.ParseKey(writer.Text())).Fingerprint()
	last := rest.Secrets[0]
	if !page.More || rest.More {
		t.Errorf("More is %t on the first page and %t on the second, want true and false", page.More, rest.More)
	}
	if len(rest.Secrets) != 1 {
		t.Errorf("the second page has %d secrets, want 1", len(rest.Secrets))
	}
	if last.Name != "s/256" || last.Size != 5 || last.Writers[0] != fingerprint {
		t.Errorf("last secret = %+v, want s/256 with 5 bytes, written by %s", last, fingerprint)
	}
	_, err := list(mallory, "acme", "")
	isRefused(t, "a stranger lists", err, "neither a writer nor an approver")
	_, err = list(alice, "bank", "")
	isRefused(t, "a signature for another team", err, "it is about bank")
}

// Apps with EGo's own helpers have evidence that is bound to a key.
func TestKeyBoundEvidenceListsSecretsOnlyIfAllowed(t *testing.T) {
	w := newSecretWorld(t)
	w.put("db", []byte("password"))
	channel, req := w.build(1), api.SecretListRequest{Constraint: bound(w.of).Constraint}
	ev := api.Evidence{Quote: channel.Quote, Collateral: channel.Collateral, KeyBinding: channel.Binding}
	w.cannotRead(ev, "db", api.CodePolicyDenied)
	_, err := w.service.ListSecrets(t.Context(), ev, req)
	isRefused(t, "a list without 'freshness: key'", err, "freshness")

	document := orders(3, func(d *govern.Document) { d.Freshness = govern.FreshKey })
	must[api.StatementReply](t)(w.governs(w.after(govern.Change, func(s *govern.Statement) { s.Document = document }), alice, bob))
	w.reads(ev, "db", 1, "password")
	if list, err := w.service.ListSecrets(t.Context(), ev, req); err != nil || len(list.Secrets) != 1 {
		t.Errorf("list with key-bound evidence %+v: got %v, want one secret", list, err)
	}
	ev.KeyBinding[0]++
	_, err = w.service.ListSecrets(t.Context(), ev, req)
	isRefused(t, "a list with the quote of another key", err, "binding")
}

func TestSecretsNeedTheirLevelAndAPolicy(t *testing.T) {
	w := newHoldWorld(t, state.LevelSecrets-1)
	isRefused(t, "a read", w.cannotRead(w.build(1), "db", api.CodeBadRequest), "update all nodes")
	_, err := w.service.DraftSecret(t.Context(), w.secret("db"))
	isRefused(t, "a draft", err, "update all nodes")
	_, err = w.governs(w.after(govern.Change, func(s *govern.Statement) { s.Document = orders(3, withWriter) }), alice, bob)
	isRefused(t, "a document with writers", err, "update all nodes")
	_, err = w.service.ReadSecret(t.Context(), w.build(1), api.SecretRequest{Constraint: constraint, Name: "db"})
	isRefused(t, "an inline constraint", err, "belong to a policy")
	for name, words := range map[string]string{"clé": `'\u00e9'`, "../db": "each part", "a//b": "each part", "/a": "each part", ".env": "each part", "a b": "' '", "": "1 to 128"} {
		isRefused(t, "the name "+name, w.cannotRead(w.build(1), name, api.CodeBadRequest), words)
	}
}

func TestEarlierClientsAreToldOfWriters(t *testing.T) {
	w := newSecretWorld(t)
	w.rotate()
	earlier := api.WithReader(t.Context(), revisionSecrets-1)
	if _, err := w.service.Policy(earlier, "acme/orders"); !errors.Is(err, &api.Problem{Code: api.CodeClientOutdated}) {
		t.Errorf("an old client reads a policy with writers: got %v, want CodeClientOutdated", err)
	}
	must[api.StatementReply](t)(w.governs(w.after(govern.Change, func(s *govern.Statement) { s.Document = orders(3) }), alice, bob))
	p := must[api.Policy](t)(w.service.Policy(earlier, "acme/orders"))
	must[[]govern.Event](t)(govern.Trace(&p))
	if len(p.Steps) != 2 {
		t.Errorf("history for the old client: got %d statements, want 2", len(p.Steps))
	}
}
