package node

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// kinds are the TEEs on which both nodes and apps can run.
var kinds = []enclave.Kind{enclave.SGX, enclave.TDX, enclave.AzureTDX, enclave.SNP, enclave.AzureSNP}

func of(kind enclave.Kind, image sim.Image) sim.Image {
	image.Kind = kind
	return image
}

// Each node of a cluster runs on a machine of another kind. An app moves from one kind to the next, asks a node of yet another kind each
// time, and reads what it has written before.
func TestNodesAndAppsOfAllKinds(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.policy, s.openSlots = nil, 2
		var apps []sim.Image
		for _, kind := range kinds {
			s.policy = append(s.policy, of(kind, nodeImage).Constraint())
			apps = append(apps, of(kind, appImage))
		}
		for i, kind := range kinds {
			slot := string(rune('a' + i))
			tee := s.launch("machine-"+slot, of(kind, nodeImage))
			cfg := s.config(slot, tee)
			if i == 0 {
				s.genesis(&cfg)
			}
			n := s.run(cfg)
			if i > int(s.openSlots) { // the operators name the machine
				s.operate(s.client(s.endpoints()...), &api.Ticket{Slot: slot, ServerID: api.ID(n.ServerID()), PlatformID: s.platformOf(tee)})
			}
			s.awaitReady(n)
		}
		checkMembers(t, s, len(kinds))
		now, err := s.client(s.endpoints()...).Cluster(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range now.Members {
			if want := kinds[m.Slot[0]-'a']; m.TEE != string(want) || (len(m.PCRs) > 0) != strings.HasPrefix(m.TEE, "azure-") || (len(m.RTMR) > 0) != (want == enclave.TDX) {
				t.Errorf("member %s on %s: %+v, want that TEE, with PCRs only on Azure and RTMRs only on plain TDX", m.Slot, want, m)
			}
		}

		constraint := s.policyWith(s.leader(), "moving", "", apps...)
		files, open, before := persisttest.NewFiles(), persist.Create, ""
		for i, app := range apps {
			tee := s.launch("machine-app-"+string(app.Kind), app)
			c := s.clientOf(tee, s.nodes[(i+1)%len(kinds)].APIAddr())
			key, reply, err := c.Key(t.Context(), api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256"})
			if err != nil {
				t.Fatalf("the app on %s: %v", app.Kind, err)
			}
			record, err := reply.CheckReceipt(s.pins.IdentityKey, s.pins.ClusterID)
			if err != nil || record.TEE != string(app.Kind) || api.ID(record.Platform) != s.platformOf(tee) {
				t.Errorf("the receipt for the app on %s: %+v, %v, want that TEE and platform", app.Kind, record, err)
			}
			register, err := c.Register(constraint, "db")
			if err != nil {
				t.Fatal(err)
			}
			m, err := open(t.Context(), persist.Options{Files: files, Name: "db", Key: key, Register: register})
			if err != nil {
				t.Fatalf("the app on %s opens its data: %v", app.Kind, err)
			}
			err = m.View(t.Context(), func(tx *persist.Tx) error {
				got, _, err := tx.Get([]byte("k"))
				if string(got) != before {
					t.Errorf("the app on %s reads %q, want %q", app.Kind, got, before)
				}
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
			before = string(app.Kind)
			write(t, m, before)
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			open = persist.Open
		}
		other := s.launch("machine-app-snp", sim.Image{Kind: enclave.SNP, Name: "another app", Version: "1"})
		if _, _, err := s.clientOf(other, s.endpoints()...).Key(t.Context(), api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256"}); err == nil {
			t.Error("another app has got the key")
		}
	})
}

// A cluster keeps releasing keys during a rolling update to a build that supports SEV-SNP. It refuses SEV-SNP apps and node
// policies until the last node is updated.
func TestOtherKindsWaitForAnUpdate(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	older := func(n *Node) { n.replica.level, n.tune.reconcileEvery = state.LevelMakers-1, 50*time.Millisecond }
	newer := func(n *Node) { n.tune.reconcileEvery = 50 * time.Millisecond }
	s.tune = older
	s.start("a", "b", "c")
	s.tune = newer
	admin := s.client(s.endpoints()...)
	l := newLoad(t, s, *upgradeClients, requestPatience)
	start := time.Now()

	app := s.launch("machine-guest", of(enclave.SNP, appImage))
	ask := api.KeyRequest{Constraint: of(enclave.SNP, appImage).Constraint(), Name: "db", Purpose: "aes-256"}
	wider := policyChange(1, nodeImage, of(enclave.SNP, nodeImage))
	refused := func(when string) {
		t.Helper()
		_, _, err := s.clientOf(app, s.endpoints()...).Key(t.Context(), ask)
		if err == nil || !strings.Contains(err.Error(), "update all nodes") {
			t.Errorf("%s, an app on SEV-SNP: %v, want an error with %q", when, err, "update all nodes")
		}
		if _, err = admin.Operate(t.Context(), s.sign(admin, wider)); err == nil || !strings.Contains(err.Error(), "update all nodes first") {
			t.Errorf("%s, a node policy with SEV-SNP: %v, want an error with %q", when, err, "update all nodes first")
		}
	}
	refused("before the update")
	for i, slot := range []string{"a", "b", "c"} {
		old := s.slot(slot)
		old.stop()
		if err := <-old.done; err != nil {
			t.Fatalf("a graceful stop of %s: %v", slot, err)
		}
		s.restart(old, nodeImage)
		if i == 0 {
			refused("with one new node")
		}
	}
	poll(t, "the level rises", func() bool { return s.leader().replica.machine.View().Level == state.KnownLevel() })
	if _, _, err := s.clientOf(app, s.endpoints()...).Key(t.Context(), ask); err != nil {
		t.Errorf("after the update: %v, want no error", err)
	}
	s.operate(admin, wider)
	s.awaitReady(s.run(s.config("d", s.launch("machine-d", of(enclave.SNP, nodeImage)))))
	l.report(t, "update to the release with other makers", time.Since(start))
}

// When a provider replaces the firmware, a node waits until the operators allow it. Other code on that firmware still gets a
// final refusal.
func TestNodeOnNewFirmwareWaitsForTheOperators(t *testing.T) {
	t.Parallel()
	for _, kind := range []enclave.Kind{enclave.TDX, enclave.SNP} {
		inFakeTime(t, func(t *testing.T) {
			s, image := newSite(t), of(kind, nodeImage)
			s.policy = []string{image.Constraint()}
			first := s.config("a", s.launch("machine-a", image))
			s.genesis(&first)
			s.awaitReady(s.run(first))
			firmware, err := s.world.UpdateVMFirmware("machine-b")
			if err != nil {
				t.Fatal(err)
			}
			if err := s.refused(s.config("b", s.launch("machine-b", of(enclave.TDX, appImage)))); !strings.Contains(err.Error(), "node policy") {
				t.Errorf("other code: %v, want an error with %q", err, "node policy")
			}
			n := s.run(s.config("b", s.launch("machine-b", image)))
			poll(t, "the refusal", func() bool { return strings.Contains(n.whyNotVoter().Error(), "claviger cluster firmware") })
			if n.replica.member.Load() != nil {
				t.Fatal("the node is a member before the operators have signed")
			}
			image.Firmware = firmware
			both := []string{s.policy[0], image.Constraint()}
			slices.Sort(both)
			s.operate(s.client(s.endpoints()...), &api.NodePolicyChange{Parent: 1, Constraints: both})
			s.awaitReady(n)
		})
	}
}
