package policy

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestJobReplacesAndWithdrawsItsOwnProposals(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		const job = applyFolder + " --key alice --json"
		s.writePolicy("shop", "old", "new", "v2")
		s.expectExit(0, applyFolder+bothKeys)

		s.writePolicy("shop", "old", "new") // the job of the earlier commit runs late
		s.expectExit(4, job, `"earlier_document: `)
		s.writePolicy("shop", "old", "new", "v2", "v3")
		s.expectExit(4, job, `"discards_removal: `)

		s.writePolicy("shop", "old", "new", "v2") // the release is reverted
		s.expectExit(0, job, `"proposal_withdrawn: `)
		s.expectExit(1, "policy approve acme/shop", "no pending statement")
		s.writePolicy("shop", "old", "new", "v2", "v3")
		s.expectExit(4, job)

		s.writePolicy("shop", "new", "v2") // a deliberate revocation survives late jobs
		s.expectExit(4, job)
		s.writePolicy("shop", "old", "new", "v2")
		s.expectExit(0, job, `"proposal_waiting: `)
		s.writePolicy("shop", "old", "new", "v2", "v3")
		s.expectExit(1, job, "revocation_waiting")
	})
}

func TestAllowKeepsTheFirmwareRequirement(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		strict := policyText("shop", "new") + "    tcb: {accept: [UpToDate]}\n"
		s.writeFile("policies/shop.yaml", strict)
		s.expectExit(0, applyFolder+bothKeys)
		s.expectExit(0, "policy allow acme/shop "+buildOf("new")+bothKeys, "already allows")
		s.expectExit(0, "policy allow acme/shop "+buildOf("next"), "on platforms that are UpToDate")

		s.writePolicy("shop", "next")
		s.expectExit(4, applyFolder+" --json", `"weakens: `)
		s.expectExit(0, "policy revoke acme/shop "+buildOf("new")+bothKeys)
		s.expectExit(0, "policy allow acme/shop "+buildOf("next"), "on platforms that are UpToDate")
	})
}

func TestAllowSetsTheFirstFirmwareRequirement(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		const patched = " --accept-tcb UpToDate,SWHardeningNeeded"
		s.writePolicy("shop", "old")
		s.expectExit(0, applyFolder+bothKeys)
		s.expectExit(2, "policy allow acme/shop "+buildOf("old")+patched, "another firmware requirement")
		s.expectExit(2, "policy allow acme/shop "+buildOf("new")+patched, "another firmware requirement")

		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys)
		s.expectExit(2, "policy allow acme/shop "+buildOf("new")+" --accept-tcb=", "is empty")
		s.expectExit(2, "policy allow acme/shop "+buildOf("new")+" --accept-tcb Patched", "not an acceptable status")
		s.expectExit(0, "policy allow acme/shop "+buildOf("unlisted")+patched+bothKeys, "SWHardeningNeeded")
		s.expectExit(0, "policy allow acme/shop "+buildOf("next")+patched, "SWHardeningNeeded")
		s.expectExit(0, "policy allow acme/shop "+buildOf("next"), "SWHardeningNeeded")
	})
}

func TestAcceptTCBKeepsTheLimitsOfARevokedBuild(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		strict := "    tcb: {accept: [UpToDate, SWHardeningNeeded], advisories: [INTEL-SA-00615], max_age: P30D}\n"
		s.writeFile("policies/shop.yaml", policyText("shop", "old")+strict)
		s.expectExit(0, applyFolder+bothKeys)
		allowNew := "policy allow acme/shop " + buildOf("new") + " --accept-tcb UpToDate,SWHardeningNeeded"
		s.expectExit(0, allowNew, "INTEL-SA-00615", "P30D")
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys)
		s.expectExit(0, allowNew, "INTEL-SA-00615", "P30D")
	})
}

func TestRemovedApproverIsStillAWriter(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		third := governtest.New(3).Text()
		without := policyText("shop", "old", "new") + fmt.Sprintf("writers: [%q]\n", third)
		s.writeFile("policies/shop.yaml", strings.Replace(without, "[", fmt.Sprintf("[%q, ", third), 1))
		s.expectExit(0, applyFolder+bothKeys)
		s.writeFile("policies/shop.yaml", without)
		s.expectExit(4, applyFolder+" --key alice --json", `"still_allowed: this key is still a writer`)
		s.expectExit(0, "policy reject acme/shop --key bob", "STILL WAITING")
	})
}

func TestIncompleteJournalIsReported(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		preview := "policy allow acme/shop " + buildOf("next") + " --key alice --dry-run --json"
		earlier := s.readFile("alice.journal")
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys)
		s.expectExit(0, preview, `"warnings":[]`)

		whole := s.readFile("alice.journal")
		for _, truncated := range []string{whole[:len(whole)-20], earlier} {
			s.writeFile("alice.journal", truncated)
			s.expectExit(0, preview, `"journal_incomplete: `)
		}
		s.failOnError(os.Remove("alice.journal"))
		s.expectExit(0, preview, `"journal_incomplete: `)
	})
}

func TestAllowKeepsThePinsOfOtherEntries(t *testing.T) {
	testtier.Long(t)
	register := func(digit string) string { return strings.Repeat(digit, 96) }
	image := func(rtmr2 string) string {
		return fmt.Sprintf("TD:%s RTMR1:%[1]s RTMR2:%s", register("a"), register(rtmr2))
	}
	withCluster(t, func(s *testCluster) {
		s.writePolicy("shop", "old")
		s.expectExit(0, applyFolder+bothKeys)
		const allow = "policy allow acme/shop "
		s.expectExit(0, allow+image("1")+" RTMR0:"+register("b")+bothKeys)
		s.expectExit(0, allow+image("2")+bothKeys, "the build has no rtmr0", "RTMR0 "+register("b"))
		s.expectExit(0, allow+image("2")+bothKeys, "already allows")

		s.expectExit(0, allow+image("2")+" RTMR0:"+register("c")+bothKeys)
		s.expectExit(2, allow+image("3")+bothKeys, "with different values")
	})
}
