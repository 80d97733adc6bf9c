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

func imageOn(kind enclave.Kind, image sim.Image) sim.Image {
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
			s.policy = append(s.policy, imageOn(kind, nodeImage).Constraint())
			apps = append(apps, imageOn(kind, appImage))
		}
		for i, kind := range kinds {
			slot := string(rune('a' + i))
			tee := s.launchEnclave("machine-"+slot, imageOn(kind, nodeImage))
			cfg := s.nodeConfig(slot, tee)
			if i == 0 {
				s.configureGenesis(&cfg)
			}
			n := s.runNewNode(cfg)
			if i > int(s.openSlots) { // the operators name the machine
				s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.Ticket{Slot: slot, ServerID: api.ID(n.ServerID()), PlatformID: s.platformOf(tee)})
			}
			s.awaitReady(n)
		}
		checkMembers(t, s, len(kinds))
		now, err := s.newAppClient(s.apiEndpoints()...).Cluster(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range now.Members {
			if want := kinds[m.Slot[0]-'a']; m.TEE != string(want) || (len(m.PCRs) > 0) != strings.HasPrefix(m.TEE, "azure-") || (len(m.RTMR) > 0) != (want == enclave.TDX) {
				t.Errorf("member %s on %s: %+v, want that TEE, with PCRs only on Azure and RTMRs only on plain TDX", m.Slot, want, m)
			}
		}

		constraint := s.createPolicy(s.awaitLeader(), "moving", "", apps...)
		files, open, before := persisttest.NewFiles(), persist.Create, ""
		for i, app := range apps {
			tee := s.launchEnclave("machine-app-"+string(app.Kind), app)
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
			writeValue(t, m, before)
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			open = persist.Open
		}
		other := s.launchEnclave("machine-app-snp", sim.Image{Kind: enclave.SNP, Name: "another app", Version: "1"})
		if _, _, err := s.clientOf(other, s.apiEndpoints()...).Key(t.Context(), api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256"}); err == nil {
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
	s.startNodes("a", "b", "c")
	s.tune = newer
	admin := s.newAppClient(s.apiEndpoints()...)
	l := newLoad(t, s, *upgradeClients, requestTimeout)
	start := time.Now()

	app := s.launchEnclave("machine-guest", imageOn(enclave.SNP, appImage))
	ask := api.KeyRequest{Constraint: imageOn(enclave.SNP, appImage).Constraint(), Name: "db", Purpose: "aes-256"}
	wider := policyChange(1, nodeImage, imageOn(enclave.SNP, nodeImage))
	refused := func(when string) {
		t.Helper()
		_, _, err := s.clientOf(app, s.apiEndpoints()...).Key(t.Context(), ask)
		if err == nil || !strings.Contains(err.Error(), "update all nodes") {
			t.Errorf("%s, an app on SEV-SNP: %v, want an error with %q", when, err, "update all nodes")
		}
		if _, err = admin.Operate(t.Context(), s.signAdmin(admin, wider)); err == nil || !strings.Contains(err.Error(), "update all nodes first") {
			t.Errorf("%s, a node policy with SEV-SNP: %v, want an error with %q", when, err, "update all nodes first")
		}
	}
	refused("before the update")
	for i, slot := range []string{"a", "b", "c"} {
		old := s.nodeInSlot(slot)
		old.stop()
		if err := <-old.done; err != nil {
			t.Fatalf("a graceful stop of %s: %v", slot, err)
		}
		s.restartNode(old, nodeImage)
		if i == 0 {
			refused("with one new node")
		}
	}
	waitUntil(t, "the level rises", func() bool { return s.awaitLeader().replica.machine.View().Level == state.KnownLevel() })
	if _, _, err := s.clientOf(app, s.apiEndpoints()...).Key(t.Context(), ask); err != nil {
		t.Errorf("after the update: %v, want no error", err)
	}
	s.mustOperate(admin, wider)
	s.awaitReady(s.runNewNode(s.nodeConfig("d", s.launchEnclave("machine-d", imageOn(enclave.SNP, nodeImage)))))
	l.stopAndReport(t, "update to the release with other vendors", time.Since(start))
}

// When a provider replaces the firmware, a node waits until the operators allow it. Other code on that firmware still gets a
// final refusal.
func TestNodeOnNewFirmwareWaitsForTheOperators(t *testing.T) {
	t.Parallel()
	for _, kind := range []enclave.Kind{enclave.TDX, enclave.SNP} {
		inFakeTime(t, func(t *testing.T) {
			s, image := newSite(t), imageOn(kind, nodeImage)
			s.policy = []string{image.Constraint()}
			first := s.nodeConfig("a", s.launchEnclave("machine-a", image))
			s.configureGenesis(&first)
			s.awaitReady(s.runNewNode(first))
			firmware, err := s.world.UpdateVMFirmware("machine-b")
			if err != nil {
				t.Fatal(err)
			}
			if err := s.runRefusedNode(s.nodeConfig("b", s.launchEnclave("machine-b", imageOn(enclave.TDX, appImage)))); !strings.Contains(err.Error(), "node policy") {
				t.Errorf("other code: %v, want an error with %q", err, "node policy")
			}
			n := s.runNewNode(s.nodeConfig("b", s.launchEnclave("machine-b", image)))
			waitUntil(t, "the refusal", func() bool { return strings.Contains(n.whyNotVoter().Error(), "claviger cluster firmware") })
			if n.replica.member.Load() != nil {
				t.Fatal("the node is a member before the operators have signed")
			}
			image.Firmware = firmware
			both := []string{s.policy[0], image.Constraint()}
			slices.Sort(both)
			s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.NodePolicyChange{Parent: 1, Constraints: both})
			s.awaitReady(n)
		})
	}
}
