package adminapi

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestTwoApproversUseEveryRoute(t *testing.T) {
	succeeded.Clear()
	withCluster(t, 1, func(s *testCluster) {
		s.alice.get(openAPIPath).wantField("info.title", "Claviger admin API")
		s.alice.get("/v1/status").wantField("epoch", 1).wantField("signer", must(govern.ParseKey(governtest.New(1).Text())).Fingerprint())
		s.alice.get("/v1/teams/acme").wantField("created", 1).wantFieldContains("members.0", strings.Fields(governtest.New(1).Text())[1])
		s.bob.get("/v1/policies/acme").wantField("policies.0.id", s.policyID)

		s.planAndApprove(allowRequest("next"))
		s.writer.post(shopPath+"/secrets?id="+s.policyID, `{"name": "db", "value": "hunter2"}`).wantField("version", 1)
		s.bob.get(shopPath+"/secrets").wantField("secrets.0.size", 7)
		must(s.readSecret("next", "db"))
		cursor := s.bob.get(shopPath+"/audit").wantField("lines.0.name", "db").wantField("lines.0.build.measurement", measurementOf("next")).fieldAt("next")

		revocation := s.alice.previewChange(revokeRequest("next")).wantField("loses.0.measurement", measurementOf("next")).fieldAt("statement")
		s.alice.get(shopPath+"/statements/"+revocation).wantField("state", "planned")
		s.alice.approveStatement(revocation).wantField("state", "waiting")
		s.bob.get(shopPath+"/statements/"+revocation).wantField("missing", 1).wantField("loses.0.measurement", measurementOf("next"))
		s.bob.approveStatement(revocation).wantField("state", "applied")
		if _, err := s.readSecret("next", "db"); !errors.Is(err, &api.Problem{Code: api.CodePolicyDenied}) {
			s.t.Errorf("the revoked build reads the secret: %v, want a denial", err)
		}
		s.bob.get(shopPath+"/audit?cursor="+cursor).wantField("lines", "[]").wantField("refusals.0.code", "policy_denied")

		unwanted := s.alice.planChange(allowRequest("unwanted"))
		s.alice.approveStatement(unwanted).wantField("state", "waiting")
		s.bob.rejectStatement(unwanted).wantField("state", "rejected")
		s.bob.rejectStatement(unwanted).wantField("state", "rejected")
		s.alice.approveStatement(unwanted).wantProblem("404 no_such_proposal")
		s.planAndApprove(rotateRequest)
		s.bob.get(shopPath+"?id="+s.policyID).wantField("counter", 2).wantField("versions.1.state", "current").wantField("open", "[]")

		for _, done := range []string{allowRequest("new"), revokeRequest("next"), s.replacementRequest(documentAllowing("new", "old")), toJSON(object{"create": documentAllowing("old", "new")})} {
			s.bob.previewChange(done).wantField("state", "unchanged")
		}
		s.writer.post(shopPath+"/secrets/delete", `{"name": "db"}`).wantField("version", 2)
		checkAttestation(s)
	})
	for name, operation := range listOperations() {
		if _, found := succeeded.Load(operation["operationId"]); !found {
			t.Errorf("no successful response of %s was compared with openapi.json", name)
		}
	}
}

func checkAttestation(s *testCluster) {
	reportData := api.ReportData{1}
	evidence := must(simworld.Attest(s.nodes.World, s.launchImage("new"))(s.t.Context(), reportData))
	attest := func(change func(*api.AttestRequest)) response {
		req := api.AttestRequest{Quote: evidence.Quote, Collateral: evidence.Collateral, Constraint: "POLICY:" + s.policyID, ReportData: &reportData}
		change(&req)
		return s.bob.post("/v1/attest", toJSON(req))
	}
	attest(func(*api.AttestRequest) {}).wantField("verdict.ok", true).wantFieldContains("verdict.token", "eyJ").wantField("warnings", "[]")
	attest(func(r *api.AttestRequest) { r.ReportData = nil }).wantProblem("400 invalid")
	attest(func(r *api.AttestRequest) { r.ReportData = &api.ReportData{2} }).wantProblem("422 evidence_refused")
	attest(func(r *api.AttestRequest) { r.Constraint = "C:" + measurementOf("old") }).wantProblem("422 evidence_refused").wantField("verdict.code", "policy_denied")
	attest(func(r *api.AttestRequest) { r.Quote = r.Quote[:500] }).wantProblem("422 evidence_refused")
	attest(func(r *api.AttestRequest) { r.Constraint = "" }).wantProblem("400 invalid")
}

func TestOnlyWhatTheCallerSawIsSigned(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		outdated := s.replacementRequest(documentAllowing("old", "new", "next"))
		overtaken := s.alice.planChange(outdated)
		s.bob.approveStatement(overtaken).wantProblem("404 no_such_proposal")
		s.alice.post("/v1/policies/acme/other/statements/"+overtaken+"/approve", "").wantProblem("404 no_such_proposal")
		s.planAndApprove(revokeRequest("old"))

		journal := readOrEmpty("alice.journal")
		s.alice.approveStatement(overtaken).wantProblem("409 stale")
		s.alice.previewChange(outdated).wantProblem("409 stale")
		s.alice.previewChange(toJSON(object{"rotate": true, "after": s.policyID})).wantProblem("409 stale")

		// Bob proposes the same change with another expiry.
		mine := s.alice.planChange(rotateRequest)
		his := s.bob.planChange(toJSON(object{"rotate": true, "expires": s.nodes.World.Now().AddDate(0, 0, 3).Format(time.DateOnly)}))
		s.bob.approveStatement(his).wantField("state", "waiting")
		s.alice.approveStatement(mine).wantProblem("409 stale").wantFieldContains("detail", his)
		s.alice.previewChange(rotateRequest).wantField("state", "waiting").wantField("statement", his)
		if readOrEmpty("alice.journal") != journal {
			s.t.Error("a refused request has added to the journal")
		}
		s.alice.approveStatement(his).wantField("state", "applied")
	})
}

func TestRevokedBuildReturnsOnlyOnRequest(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		s.planAndApprove(revokeRequest("old"))
		hash := s.alice.previewChange(allowRequest("old")).wantFieldContains("warnings", "brings_back").fieldAt("statement")
		approval := shopPath + "/statements/" + hash + "/approve?bring_back="
		s.alice.approveStatement(hash).wantProblem("409 outdated").wantFieldContains("detail", "bring_back=true")
		s.alice.post(approval+"yes", "").wantProblem("400 invalid")
		s.alice.post(approval+"true", "").wantField("state", "waiting")
		s.bob.post(approval+"false", "").wantProblem("409 outdated")
		s.bob.post(approval+"true", "").wantField("state", "applied")
	})
}

func TestRevocationCoversEveryFirmware(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		guestOn := func(firmware string) string {
			return "TD:" + strings.Repeat(firmware, 96) + " RTMR0:" + strings.Repeat("1", 96) + " RTMR1:" + strings.Repeat("2", 96) + " RTMR2:" + strings.Repeat("3", 96)
		}
		for _, firmware := range []string{"a", "b", "c"} {
			s.planAndApprove(toJSON(object{"allow": guestOn(firmware)}))
		}
		s.planAndApprove(toJSON(object{"revoke": guestOn("a"), "entry_only": true}))
		s.bob.get(shopPath).wantField("document.allow.2.tdx.mrtd", strings.Repeat("b", 96))
		s.planAndApprove(toJSON(object{"revoke": guestOn("b")}))
		s.bob.get(shopPath).wantField("document.allow.2", nil)
	})
}

func TestWaitingRevocationIsKept(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		earlier := s.alice.planChange(rotateRequest)
		revocation := s.alice.planChange(revokeRequest("old"))
		s.alice.approveStatement(revocation).wantField("state", "waiting")
		s.alice.get(shopPath+"/statements/"+earlier).wantField("ends.0.drops_removal", true)
		s.alice.approveStatement(earlier).wantProblem("409 revocation_waiting").wantField("proposals.0.statement", revocation)
		s.writer.post(shopPath+"/secrets", `{"name": "db", "value": "x"}`).wantFieldContains("warnings", revocation)

		s.planAndApprove(toJSON(object{"revoke": "C:" + measurementOf("new"), "include": []string{revocation}}))
		s.bob.get(shopPath).wantField("name", "acme/shop").wantField("document.allow", nil)
	})
}

func TestTokenCannotTakeOverAPolicy(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		s.planAndApprove(rotateRequest)
		s.planAndApprove(rotateRequest)
		s.runCommand("key disable acme/shop --key-version 1 --key alice --key bob")
		refusesBobsProposal := func(command string) {
			s.runCommand(command + " --key bob")
			hash := s.alice.get(shopPath).fieldAt("open.0.statement")
			s.alice.get(shopPath+"/statements/"+hash).wantFieldContains("warnings", "claviger policy approve")
			s.alice.approveStatement(hash).wantProblem("403 command_only")
			s.alice.rejectStatement(hash).wantField("state", "rejected")
		}
		for _, change := range []func(*govern.Document){
			func(d *govern.Document) { d.Approvers.Threshold = 1 },
			func(d *govern.Document) { d.Approvers.Keys[1] = governtest.New(9).Text() },
			func(d *govern.Document) { d.Writers = append(d.Writers, governtest.New(9).Text()) },
			func(d *govern.Document) { d.Frozen = true },
		} {
			d := documentAllowing("old", "new")
			change(d)
			s.alice.previewChange(s.replacementRequest(d)).wantProblem("403 command_only")
			clitest.Write(s.t, "shop.json", toJSON(d))
			refusesBobsProposal("policy propose shop.json")
		}
		refusesBobsProposal("key disable acme/shop --key-version 2")
		refusesBobsProposal("key retire acme/shop --key-version 1 --lose-data-unsafe")
	})
}

func TestServersWithFewerRights(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		const secret = `{"name": "db", "value": "x"}`
		readOnly := s.startServer(serveFlags{keys: []string{"alice"}, readOnly: true})
		keyless := s.startServer(serveFlags{})
		for c, want := range map[*caller]string{readOnly: "403 read_only", keyless: "403 no_key"} {
			c.get("/v1/status").wantField("read_only", true)
			hash := c.planChange(revokeRequest("old"))
			c.approveStatement(hash).wantProblem(want)
			c.rejectStatement(hash).wantProblem(want)
			c.post(shopPath+"/secrets", secret).wantProblem(want)
		}
		for _, path := range []string{"/v1/policies/acme", shopPath + "/secrets", shopPath + "/audit"} {
			readOnly.get(path).wantField("code", nil)
			keyless.get(path).wantProblem("403 no_key")
		}
		keyless.previewChange(revokeRequest("old")).wantField("loses_incomplete", true)
		s.alice.post(shopPath+"/secrets", secret).wantProblem("403 not_authorized")
		s.writer.get(shopPath + "/audit").wantProblem("403 not_authorized")
		s.writer.approveStatement(s.writer.planChange(rotateRequest)).wantProblem("403 not_authorized")
		keyless.get(shopPath).wantField("open", "[]")
	})
}
