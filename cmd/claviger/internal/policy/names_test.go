package policy

import (
	"encoding/json"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// guestOn returns the constraint of a TDX image on a firmware.
func guestOn(name string, firmware uint16) string {
	image := sim.Image{Kind: enclave.TDX, Name: name, Firmware: firmware}
	return fmt.Sprintf("TD:%x RTMR0:%x RTMR1:%x RTMR2:%x", image.MRTD(), image.RTMR(0), image.RTMR(1), image.RTMR(2))
}

func (s *testCluster) listedBuilds() []admin.ListedBuild {
	var life admin.Life
	s.failOnError(json.Unmarshal(s.expectExit(0, "policy show acme/shop --json"), &life))
	return life.Builds
}

func (s *testCluster) expectNames(want ...string) {
	s.t.Helper()
	var names []string
	for _, b := range s.listedBuilds() {
		names = append(names, b.Name)
	}
	if !slices.Equal(names, want) {
		s.t.Fatalf("the builds are called %q, want %q", names, want)
	}
}

// warningCodes returns the codes of the warnings in a command's plan.
func (s *testCluster) warningCodes(line string) (codes []string) {
	var plan admin.Plan
	s.failOnError(json.Unmarshal(s.expectExit(0, line+" --json"), &plan))
	for _, w := range plan.Warnings.Only(gate.WarnMisleadingName) {
		codes = append(codes, w.Code)
	}
	return codes
}

func TestRevocationCoversEveryFirmware(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		allow := func(image string, firmwares ...uint16) (firstID string) {
			first := len(s.listedBuilds())
			for _, firmware := range firmwares {
				s.expectExit(0, "policy allow acme/shop "+guestOn(image, firmware)+bothKeys)
			}
			return s.listedBuilds()[first].ID
		}
		allow("stays", 0, 1, 2)
		others := s.listedBuilds()
		expectFurtherEntries := func(want int) {
			t.Helper()
			got := s.listedBuilds()
			if len(got) != len(others)+want || !reflect.DeepEqual(got[:len(others)], others) {
				t.Fatalf("the policy allows %v, want %d entries after %v", got, want, others)
			}
		}

		s.expectExit(0, "policy revoke acme/shop "+allow("by-id", 0, 1)+bothKeys)
		expectFurtherEntries(0)
		allow("by-measurements", 0, 1)
		s.expectExit(0, "policy revoke acme/shop "+guestOn("by-measurements", 1)+bothKeys)
		expectFurtherEntries(0)

		revoke := "policy revoke acme/shop " + allow("in-steps", 0, 1, 2) + bothKeys
		s.expectExit(0, revoke+" --entry-only", "may allow the same image")
		s.expectExit(0, revoke+" --entry-only", "has already been revoked")
		expectFurtherEntries(2)
		s.expectExit(0, revoke, "has been applied")
		s.expectExit(0, revoke, "has already been revoked")
		expectFurtherEntries(0)

		// Only RTMR1 differs, as after an update of the kernel, so this may be the build's replacement.
		oldKernel := allow("kernel", 0)
		rtmr1 := fmt.Sprintf("%x", sim.Image{Kind: enclave.TDX, Name: "kernel"}.RTMR(1))
		s.expectExit(0, "policy allow acme/shop "+strings.Replace(guestOn("kernel", 0), rtmr1, strings.Repeat("a", 96), 1)+bothKeys)
		s.expectExit(0, "policy revoke acme/shop "+oldKernel+bothKeys, "may allow the same image")
		expectFurtherEntries(1)
	})
}

func TestOneNameCoversAllEntriesOfAnImage(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy allow acme/shop "+guestOn("v1", 0)+bothKeys)
		s.expectExit(0, "policy allow acme/shop "+guestOn("v1", 1)+" --name shop-1"+bothKeys, "names     shop-1:", "allows    shop-1:")
		s.expectExit(0, "policy allow acme/shop "+guestOn("v1", 2)+bothKeys, "allows    shop-1:")
		rtmr2 := sim.Image{Kind: enclave.TDX, Name: "v2"}.RTMR(2)
		s.expectExit(0, "policy allow acme/shop "+guestOn("v2", 0)+" --name shop-2"+bothKeys,
			"shop-2 differs from shop-1 only in", fmt.Sprintf("  rtmr2 %x\n", rtmr2))
		s.expectNames("", "", "shop-1", "shop-1", "shop-1", "shop-2")

		s.expectExit(0, "policy revoke acme/shop "+s.listedBuilds()[2].ID+" --entry-only --dry-run", "may allow the same image")
		s.expectExit(2, "policy revoke acme/shop shop-1 --entry-only"+bothKeys, "pass its id")
		s.expectExit(0, "policy revoke acme/shop shop-1"+bothKeys, "revokes   shop-1:")
		s.expectNames("", "", "shop-2")
		s.expectExit(0, "policy revoke acme/shop shop-1"+bothKeys, "shop-1 has already been revoked")
	})
}

func TestTypingErrorRevokesNothing(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy allow acme/shop "+buildOf("old")+" --name shop-1.0"+bothKeys)
		id := s.listedBuilds()[0].ID
		for _, label := range []string{"shop-1", "shop-1.00", "Shop-1.0", "sh\u043ep-1.0", id[:15], id + "0", "0123456789abcdef"} {
			s.expectExit(1, "policy revoke acme/shop "+label+bothKeys, "nothing was revoked", "allows shop-1.0, ")
		}
		s.expectExit(0, "policy allow acme/shop "+buildOf("old")+" --name shop-1.1"+bothKeys, "renames   shop-1.0 to shop-1.1")
		s.expectExit(1, "policy revoke acme/shop shop-1.0"+bothKeys, "nothing was revoked", "may still allow the build: shop-1.1")
		s.expectNames("shop-1.1", "")

		s.expectExit(2, "policy allow acme/shop "+id+bothKeys, "never allows a build")
		s.expectExit(2, "policy allow acme/shop "+buildOf("x")+" --name "+"a"+id[1:]+bothKeys, "mistaken for a build's id")
		s.expectExit(0, "policy revoke acme/shop "+strings.ToUpper(id)+bothKeys)
		s.expectNames("")
	})
}

func TestMisleadingNamesAreReported(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		expectWarnings := func(line string, want ...string) {
			s.t.Helper()
			if got := s.warningCodes(line + bothKeys); !slices.Equal(got, want) {
				s.t.Errorf("%s: got the warnings %q, want %q", line, got, want)
			}
		}
		allow := func(image string) string { return "policy allow acme/shop " + buildOf(image) }
		expectWarnings(allow("plain"))
		expectWarnings(allow("old") + " --name v1")
		expectWarnings(allow("new") + " --name v2")
		expectWarnings("policy revoke acme/shop v1")
		expectWarnings(allow("old")+" --bring-back --name v3", gate.WarnMisleadingName)
		expectWarnings(allow("evil")+" --name v2", gate.WarnMisleadingName)

		document := string(s.expectExit(0, "policy show acme/shop --document"))
		twins := fmt.Sprintf("allow:\n  - {name: v9, sgx: {enclave: %s}}\n  - {name: v9, sgx: {enclave: %s}}\n", buildOf("a")[2:], buildOf("b")[2:])
		s.writeFile("twins.yaml", strings.Replace(document, "allow:\n", twins, 1))
		expectWarnings("policy propose twins.yaml", gate.WarnMisleadingName)
	})
}

func TestFilesKeepNames(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.writeFile("policies/shop.yaml", strings.Replace(policyText("shop", "old", "new"), "- sgx", "- name: v1\n    sgx", 1))
		s.expectExit(0, applyFolder+bothKeys, "1 applied")
		s.expectNames("v1", "")
		s.writeFile("policies/shop.yaml", string(s.expectExit(0, "policy show acme/shop --document", "- name: v1\n"))+"frozen: true\n")
		s.expectExit(0, applyFolder+bothKeys, "1 applied")
		s.expectExit(1, "policy allow acme/shop "+buildOf("old")+" --name v2"+bothKeys, "frozen")
	})
}

func TestUnconfirmedPolicyRefusesOnlyARenaming(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy allow acme/shop "+buildOf("old")+" --name v1"+bothKeys)
		s.loseChanges(func() {})
		s.signLists(governtest.Person.Reopen)
		s.expectExit(1, "policy allow acme/shop "+buildOf("old")+" --name v2"+bothKeys, "including names")
		s.expectExit(0, "policy revoke acme/shop v1"+bothKeys, "applied")
	})
}

// An entry without RTMR0 has another id than the build in the audit trail.
func TestRecordedIDCanBeRevoked(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		image := sim.Image{Kind: enclave.TDX, Name: "guest"}
		s.allowAsEarlierRelease(image)
		machine, err := simworld.At(s.nodes.World, "m", false)
		s.failOnError(err)
		place, err := machine.Launch(image)
		s.failOnError(err)
		c, err := s.nodes.Client(place.TEE)
		s.failOnError(err)
		defer c.Close()
		constraint := strings.TrimSpace(string(s.expectExit(0, "policy show acme/shop --constraint")))
		_, reply, err := c.Key(s.t.Context(), api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "raw/32", Newest: true})
		s.failOnError(err)
		record, err := api.ParseRecord(reply.Receipt.Record)
		s.failOnError(err)

		id := buildmatch.IDOfRecord(record.Build())
		if id == s.listedBuilds()[2].ID {
			s.t.Fatal("the test needs a build whose id differs from its entry's")
		}
		s.expectExit(0, "policy revoke acme/shop "+id+bothKeys, "revokes   TDs with")
		s.expectNames("", "")
	})
}

func TestPublishingNamesAnImageOnlyIfThePolicyHasNames(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		publish := func(image, name, key string) *admin.Plan {
			s.t.Helper()
			var builds []govern.Alternative
			for firmware := range uint16(2) {
				build, _, err := admin.ParseBuild("image", guestOn(image, firmware))
				s.failOnError(err)
				build.Name = name
				builds = append(builds, build)
			}
			session := s.newSession(key)
			plan, err := session.PlanPublish(s.t.Context(), "acme/shop", builds...)
			s.failOnError(err)
			if !plan.IsDone() {
				plan, err = session.Approve(s.t.Context(), plan)
				s.failOnError(err)
			}
			return plan
		}
		publish("v1", "", "alice")
		publish("v1", "", "bob")
		s.expectNames("", "", "", "")
		publish("v1", "shop-1", "alice")
		publish("v1", "shop-1", "bob")
		s.expectNames("", "", "shop-1", "shop-1")

		derived := publish("v2", "", "alice").Document.Allow[4].Name
		time.Sleep(25 * time.Hour) // of fake time
		publish("v2", "", "bob")
		s.expectNames("", "", "shop-1", "shop-1", derived, derived)
		if !strings.HasPrefix(derived, "shop-2000") {
			s.t.Errorf("the derived name is %q, want the policy's name and the day", derived)
		}
		if plan := publish("v2", "", "alice"); plan.State != admin.Unchanged {
			s.t.Errorf("a repeated publication is %s, want it unchanged", plan.State)
		}
	})
}

func (s *testCluster) newSession(key string) *admin.Session {
	streams := &cli.Streams{Err: io.Discard}
	return admin.NewSession(streams, connect.Flags{Streams: streams, Sim: "world.json", Timeout: time.Minute}, key)
}

func TestShellCompletesPoliciesAndNames(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy allow acme/shop "+buildOf("old")+" --name v1"+bothKeys)
		withCompletions := func(streams *cli.Streams) *cobra.Command {
			cmd := Command(streams)
			AddCompletions(streams, cmd)
			return cmd
		}
		for line, want := range map[string]string{
			"policy show":             "acme/shop\n",
			"policy revoke acme/shop": buildOf("new")[2:18] + "\nv1\n",
		} {
			var out strings.Builder
			args := append(strings.Fields("__complete "+line), "")
			clitest.Program(withCompletions)(s.t.Context(), args, []string{"CLAVIGER_SIM=world.json", "HOME=."}, nil, &out, io.Discard)
			if !strings.HasPrefix(out.String(), want) {
				s.t.Errorf("%s: got %q, want %q", line, out.String(), want)
			}
		}
	})
}
