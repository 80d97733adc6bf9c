package node

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
)

// newOperators are operators who come after the first ones, with the age identities of their shares, in the order of their keys.
func newOperators(t *testing.T, n int) (keys []ed25519.PrivateKey, identities []age.Identity, change *api.OperatorsChange) {
	t.Helper()
	change = &api.OperatorsChange{Operators: api.Operators{Threshold: 2}}
	for i := range n {
		seed := make([]byte, ed25519.SeedSize)
		seed[0] = byte(i + 100)
		keys = append(keys, ed25519.NewKeyFromSeed(seed))
	}
	slices.SortFunc(keys, func(a, b ed25519.PrivateKey) int {
		return bytes.Compare(a.Public().(ed25519.PublicKey), b.Public().(ed25519.PublicKey))
	})
	for _, k := range keys {
		id, err := age.GenerateX25519Identity()
		if err != nil {
			t.Fatal(err)
		}
		identities = append(identities, id)
		change.Operators.Keys = append(change.Operators.Keys, k.Public().(ed25519.PublicKey))
		change.Recipients = append(change.Recipients, id.Recipient().String())
	}
	return keys, identities, change
}

// After a change of the operators, only the new ones can sign, and they get shares of a new recovery key. Old and new clients
// still verify the cluster, and the new operators can recover it.
func TestOperatorsHandOver(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a", "b")
		app := l.newAppClient(l.apiEndpoints()...)
		before, _ := l.keyOf(app, 0)
		old := l.keys
		submit := func(body api.AdminBody, keys ...ed25519.PrivateKey) error {
			v := l.awaitLeader().replica.machine.View()
			raw, err := api.NewAdmin(v.ClusterID, v.Epoch, v.Sequence+1, body)
			if err != nil {
				t.Fatal(err)
			}
			_, err = app.Operate(t.Context(), api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, keys...)})
			return err
		}
		keys, identities, change := newOperators(t, 3)
		if err := submit(change, keys[0], keys[1]); !errors.Is(err, &api.Problem{Code: api.CodeStatement}) {
			t.Errorf("a change that only the new operators signed: %v, want api.CodeStatement", err)
		}
		if err := submit(change, old[0], old[1]); err != nil {
			t.Fatal(err)
		}
		newer := nodeImage
		newer.Version = "2"
		both := []string{nodeImage.Constraint(), newer.Constraint()}
		slices.Sort(both)
		policy := &api.NodePolicyChange{Parent: 1, Constraints: both}
		if err := submit(policy, old[0], old[1]); !errors.Is(err, &api.Problem{Code: api.CodeStatement}) {
			t.Errorf("a statement of the former operators: %v, want api.CodeStatement", err)
		}
		if err := submit(policy, keys[0], keys[2]); err != nil {
			t.Fatal(err)
		}

		// New clients and joiners verify the chain of operators, beginning with the manifest.
		again, _ := l.keyOf(l.newAppClient(l.apiEndpoints()...), 0)
		if !bytes.Equal(before, again) {
			t.Error("the cluster now releases a different key, want the original one")
		}
		l.awaitReady(l.runNewNode(l.nodeConfig("c", l.launchEnclave("machine-c", newer))))
		l.checkOldClientsView()

		// Every node writes the shares to its disk, each encrypted to one operator.
		var shares []kds.Share
		for i, id := range identities {
			for _, n := range l.nodes {
				names := filepath.Join(n.cfg.DataDir, SharesDir(1), "share-*.age")
				waitUntil(t, "the shares are written", func() bool { files, _ := filepath.Glob(names); return len(files) == 3 })
			}
			name := filepath.Join(l.nodes[0].cfg.DataDir, SharesDir(1), "share-"+string(rune('1'+i))+"-"+hex.EncodeToString(change.Operators.Keys[i][:4])+".age")
			shares = append(shares, openShare(t, name, id))
		}
		wrapped := func(n *runningNode) (name string) {
			waitUntil(t, "the roots are wrapped to the new key", func() bool {
				files, _ := filepath.Glob(filepath.Join(n.cfg.DataDir, "roots-1-*-*.wrapped"))
				name = slices.Concat(files, []string{""})[0]
				return name != ""
			})
			return name
		}
		files := []string{wrapped(l.nodes[0]), wrapped(l.nodes[1]), wrapped(l.nodes[2])}
		l.awaitReplication()
		dead := l.crashAll()

		r := l.recoveryFromDisks(dead)
		r.Wrapped = files
		r.Shares = l.returnShares(shares[0], shares[2])
		if err := l.refusedRecovery("a", r); !errors.Is(err, api.ErrApprovals) {
			t.Errorf("recovery by the former operators: %v, want api.ErrApprovals", err)
		}
		l.keys = keys
		r = l.recoveryFromDisks(dead)
		r.Wrapped = files
		r.Shares = l.returnShares(shares[1], shares[2])
		approve := r.Approve
		r.Approve = func(ctx context.Context, report *RecoveryReport, refused error) (*RecoveryApprovals, error) {
			if o := report.Archive(report.Newest).Operators; o == nil || o.Threshold != 2 || len(o.Keys) != 3 || o.Keys[0] != api.ID(change.Operators.Keys[0]) {
				t.Errorf("the report names the operators %+v, want the new operators", o)
			}
			return approve(ctx, report, refused)
		}
		first := l.recoverOn("a", r)
		l.awaitReady(first)
		if got, _ := l.keyOf(l.newAppClient(first.APIAddr()), 1); !bytes.Equal(got, before) {
			t.Error("the recovered cluster has another key")
		}
		if v := first.replica.machine.View(); v.Operators.Equal(&api.Operators{}) || !v.Operators.Equal(&change.Operators) {
			t.Errorf("the operators of the new epoch: %+v, want the new operators", v.Operators)
		}
	})
}

// The operators change twice before the leader has made the shares of the first change. Those shares keep the threshold and
// operators of the statement that names their recipients, so no former operator can decrypt the roots alone.
func TestSharesOfAnEarlierHandover(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.tune = func(n *Node) { l.net.attachNode(n); n.tune.reconcileEvery = time.Hour } // the test makes the shares itself
		l.bootstrapCluster("a")
		n := l.nodes[0]
		submit := func(body api.AdminBody, keys ...ed25519.PrivateKey) {
			t.Helper()
			v := n.replica.machine.View()
			raw, err := api.NewAdmin(v.ClusterID, v.Epoch, v.Sequence+1, body)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := l.newAppClient(l.apiEndpoints()...).Operate(t.Context(), api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, keys...)}); err != nil {
				t.Fatal(err)
			}
		}
		keys, identities, change := newOperators(t, 3) // two of three
		submit(change, l.keys[0], l.keys[1])
		submit(&api.OperatorsChange{Operators: api.Operators{Threshold: 1, Keys: change.Operators.Keys[2:]}}, keys[0], keys[1])

		s := n.recoveryKeys
		sequence, recipients, _ := n.replica.machine.Shares()
		if err := s.proposeNewKey(t.Context(), sequence, recipients); err != nil {
			t.Fatal(err)
		}
		_, _, made := n.replica.machine.Shares()
		if err := s.writeRenewed(sequence, made); err != nil {
			t.Fatal(err)
		}
		checkRecoveryFiles(t, n.Node, SharesDir(sequence))
		var shares []kds.Share
		for i, id := range identities {
			name := fmt.Sprintf("share-%d-%x.age", i+1, change.Operators.Keys[i][:4])
			shares = append(shares, openShare(t, filepath.Join(n.cfg.DataDir, SharesDir(sequence), name), id))
		}
		wrapped, err := filepath.Glob(filepath.Join(n.cfg.DataDir, "roots-1-*-*.wrapped"))
		if err != nil || len(wrapped) != 1 {
			t.Fatalf("wrapped roots: %v, %v, want one file", wrapped, err)
		}
		raw, err := os.ReadFile(wrapped[0])
		if err != nil {
			t.Fatal(err)
		}
		if _, err := kds.UnwrapSecrets(raw, shares[:1], l.pins.IdentityKey); err == nil {
			t.Error("one share opens the roots of the cluster, and the statement said two")
		}
		if _, err := kds.UnwrapSecrets(raw, shares[:2], l.pins.IdentityKey); err != nil {
			t.Errorf("two shares: %v, want no error", err)
		}
	})
}

func openShare(t *testing.T, name string, id age.Identity) kds.Share {
	t.Helper()
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	plain, err := age.Decrypt(armor.NewReader(f), id)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(plain)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := hex.DecodeString(string(bytes.TrimSpace(text)))
	if err != nil {
		t.Fatal(err)
	}
	share, err := kds.ParseShare(raw)
	if err != nil {
		t.Fatal(err)
	}
	return share
}

// checkOldClientsView checks that a node shows clients of older builds only what they can verify: no policy that later operators have
// signed.
func (l *recoverySite) checkOldClientsView() {
	l.t.Helper()
	key, err := ratls.NewKey()
	if err != nil {
		l.t.Fatal(err)
	}
	raw, err := l.dialNode(l.t.Context(), "tcp", l.nodes[0].APIAddr())
	if err != nil {
		l.t.Fatal(err)
	}
	shown := ""
	c, err := ratls.Client(l.t.Context(), raw, &ratls.Config{Protocols: []string{protocolApp}, Fresh: []string{protocolApp}, ClusterID: l.pins.ClusterID, Epoch: 1, Key: key,
		Verify: func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
			st, err := api.ParseNodeStatement(ev.Attachment)
			if err != nil {
				return nil, err
			}
			shown = string(st.Policy)
			v, err := attest.NewVerifier(attest.Config{Root: l.world.Root()})
			if err != nil {
				return nil, err
			}
			return parseAndVerify(v, ev.Quote, ev.Collateral, l.now())
		}})
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()
	if shown != "" {
		l.t.Errorf("an app of an earlier build is shown %x, want no signed policy", shown)
	}
	v := l.awaitLeader().replica.machine.View()
	if m, err := api.ParseManifest(l.pins.Manifest); err != nil {
		l.t.Fatal(err)
	} else if p, err := api.ParseNodePolicy(m, l.pins.ClusterID, api.OldMandate(v.NodePolicySigned)); err != nil || p.Version != 1 {
		l.t.Errorf("node policy for older clients = %+v, %v, want version 1", p, err)
	}
}
