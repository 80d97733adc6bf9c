//go:build unix

package operate

import (
	"archive/zip"
	"fmt"
	"slices"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// The names of the rows of TestRevokedStaysRevoked. revoked_table_test.go explains the table.
const (
	rowBuild         = "a build"
	rowApprover      = "an approver"
	rowWriter        = "a writer"
	rowSecret        = "a secret's value"
	rowRetired       = "a retired key version"
	rowDisabled      = "a disabled key version"
	rowManagementKey = "a management key"
	rowMember        = "a team member"
	rowDomain        = "a team's domain"
	rowAWS           = "AWS evidence"
	rowLeaveOnStop   = "leave-on-stop"
	rowNodeBuild     = "a node build"
	rowOperator      = "an operator"
	rowShareKey      = "a share key"
)

// Each site is a separate cluster for a group of rows. Only policySite has a policy.
const (
	policySite  = "policy"
	clusterSite = "cluster"
	sharesSite  = "shares"
)

var (
	twoApprovers = [2]string{"ann", "ben"}
	twoOperators = [2]string{"alice.key", "bob.key"}
)

var revocables = []revocable{
	{
		name: rowBuild, kinds: []string{string(govern.Change)}, site: policySite, signers: twoApprovers,
		removal: func(*revokedSite) string { return "policy revoke acme/shop " + sgxBuild("old") },
		inForce: func(s *revokedSite) bool {
			var cluster api.Cluster
			s.runJSON(&cluster, "cluster status")
			if cluster.ClosedPolicies > 0 { // a request would wait, so look at what the reopening would release
				return strings.Contains(s.mustRun("policy show acme/shop"), strings.Fields(sgxBuild("old"))[0][len("C:"):])
			}
			return s.runUnlessRefused(s.deriveLine("old", 3), "denied")
		},
	},
	{
		name: rowApprover, kinds: []string{string(govern.Change)}, site: policySite, signers: twoApprovers,
		removal: func(s *revokedSite) string { return s.proposalWithout("former-approver") },
		inForce: func(s *revokedSite) bool {
			return slices.Contains(s.policyDocument().Approvers.Keys, s.readFile("former-approver.pub"))
		},
	},
	{
		name: rowWriter, kinds: []string{string(govern.Change)}, site: policySite, signers: twoApprovers,
		removal: func(s *revokedSite) string { return s.proposalWithout("former-writer") },
		inForce: func(s *revokedSite) bool {
			return slices.Contains(s.policyDocument().Writers, s.readFile("former-writer.pub"))
		},
	},
	{
		name: rowSecret, kinds: []string{govern.SecretLabel}, site: policySite, signers: [2]string{"pipeline"},
		removal: func(*revokedSite) string { return "secret put acme/shop/db --file @new-value" },
		inForce: func(s *revokedSite) bool {
			var info api.SecretInfo
			s.runJSON(&info, "secret show acme/shop/db --key @dan")
			return info.Size == len(s.readFile("leaked-value")) && !info.Unconfirmed
		},
	},
	{
		name: rowRetired, kinds: []string{string(govern.RetireKeys)}, site: policySite, signers: twoApprovers,
		removal: func(s *revokedSite) string {
			if p := s.policyState(); max(p.Disabled, p.Retired) == 0 { // a repair has repeated a lost enable
				s.mustRun("key disable acme/shop --key-version 1" + byOtherApprovers)
			}
			return "key retire acme/shop --key-version 1 --lose-data-unsafe"
		},
		inForce: func(s *revokedSite) bool { return s.policyState().Retired < 1 },
	},
	{
		name: rowDisabled, kinds: []string{string(govern.DisableKeys)}, site: policySite, signers: twoApprovers,
		removal: func(*revokedSite) string { return "key disable acme/shop --key-version 2" },
		inForce: func(s *revokedSite) bool { return s.policyState().Disabled < 2 },
	},
	{
		name: rowManagementKey, site: policySite,
		removal: func(s *revokedSite) string {
			s.editSpec(func(spec *clusterspec.Spec) { delete(spec.Access, "contractor") })
			return apply
		},
		inForce: func(s *revokedSite) bool {
			// A command also tries the setup.key of its folder, so the contractor's copy has no other key.
			s.syncFolder("production", "contractor")
			s.writeFile("contractor/setup.key", s.readFile("contractor.key"))
			return s.runUnlessRefused("cluster logs @contractor a --tail 1", "lacks the role")
		},
	},
	{
		name: rowMember, kinds: []string{api.AdminTeam}, site: clusterSite, signers: twoOperators,
		removal: func(*revokedSite) string { return "cluster team acme --member @ann.pub" },
		inForce: func(s *revokedSite) bool {
			s.writeFile("probe.yaml", s.mustRun("policy new acme/"+s.newName()+" --approver @former-member.pub"))
			return s.runUnlessRefused("policy propose @probe.yaml --key @former-member", "not a member")
		},
	},
	{
		name: rowDomain, kinds: []string{api.AdminTeamRights}, site: clusterSite, signers: twoOperators,
		removal: func(*revokedSite) string { return "cluster rights acme --remove-domain sold.example" },
		inForce: func(s *revokedSite) bool { return strings.Contains(s.mustRun("cluster rights acme"), "sold.example") },
	},
	{
		name: rowAWS, kinds: []string{api.AdminAWS}, site: clusterSite, signers: twoOperators,
		removal: func(*revokedSite) string { return "cluster aws --refuse" },
		inForce: func(s *revokedSite) bool {
			var status api.Cluster
			s.runJSON(&status, "cluster status")
			return status.AWS
		},
	},
	{
		name: rowLeaveOnStop, kinds: []string{api.AdminLeaveOnStop}, site: clusterSite, signers: twoOperators,
		removal: func(*revokedSite) string { return "cluster leave-on-stop --off" },
		inForce: func(s *revokedSite) bool {
			var status api.Cluster
			s.runJSON(&status, "cluster status")
			return status.LeaveOnStop
		},
	},
	{
		name: rowNodeBuild, kinds: []string{api.AdminNodePolicy}, site: clusterSite, signers: twoOperators,
		removal: func(s *revokedSite) string {
			s.editSpec(func(spec *clusterspec.Spec) { spec.Image.Constraints = spec.Genesis.NodePolicy })
			return "cluster policy --remove " + sgxBuild("old-node")
		},
		inForce: func(s *revokedSite) bool { return strings.Contains(s.mustRun("cluster policy"), sgxBuild("old-node")) },
	},
	{
		name: rowOperator, kinds: []string{api.AdminOperators}, site: clusterSite, signers: twoOperators,
		removal: func(s *revokedSite) string {
			return "cluster operators --recipient @alice.txt --recipient @bob.txt --remove " + s.operatorKey("carol")
		},
		inForce: func(s *revokedSite) bool {
			return strings.Contains(s.mustRun("cluster operators"), s.operatorKey("carol"))
		},
	},
	{
		name: rowShareKey, kinds: []string{api.AdminOperators}, site: sharesSite, signers: twoOperators,
		removal: func(s *revokedSite) string {
			s.mustRun("cluster operator-key --out @unused.key --share-key @carol-share-2.key")
			s.writeFile("carol-2.txt", s.mustRun("cluster operator-key --show --out @carol.key --share-key @carol-share-2.key"))
			return "cluster operators --recipient @alice.txt --recipient @bob.txt --recipient @carol-2.txt"
		},
		inForce: func(s *revokedSite) bool { return s.opensACurrentShare("carol-share.key") },
	},
}

// kindsWithoutRow says why the other kinds of statements have no row.
var kindsWithoutRow = map[string]string{
	api.AdminMachines:               "a restore takes the lists from the operators, and not from its history; machine_lists_test.go plays their removals",
	api.AdminExceptions:             "a restore takes them from the operators, and not from its history",
	api.AdminCloseAfterLoss:         "exists only in earlier logs; every loss now closes the policies",
	string(govern.Create):           "only grants",
	string(govern.RotateKeys):       "only adds a key version",
	string(govern.EnableKeys):       "is the deliberate return of a disabled version",
	string(govern.Reject):           "ends a proposal, which was never in force",
	string(govern.MoveHolders):      "records which version some data needs, and changes nobody's access",
	string(govern.SettleHandover):   "accepts a key, or ends an offer, which was never in force",
	string(govern.ConfirmRegisters): "releases what a recovery has withheld; the columns about a repair sign it",
	string(govern.Reopen):           "releases what a recovery has withheld; the columns about a repair sign it",
	string(govern.Read):             "is never applied",
	string(govern.ReadAudit):        "is never applied",
	govern.RepairLabel:              "releases what a recovery has withheld; the columns about a repair sign it",
	api.AdminTicket:                 "only grants",
	api.AdminExcuse:                 "holds for one epoch only, so no restore keeps it",
	api.AdminRemove:                 "removes a member, and every recovery starts without the old members",
	api.AdminMoves:                  "withdraws a join key, and every restore makes a new one",
	api.AdminStop:                   "ends an epoch, and only a signed recovery begins the next",
	api.AdminRegisters:              "releases what a recovery has withheld",
	api.AdminDropRegisters:          "frees space, and changes nobody's access",
	api.AdminDropBindings:           "frees space, and changes nobody's access",
	api.AdminReleases:               "sets a quota",
	api.AdminClockLead:              "sets a limit for the nodes' clocks",
}

// opensACurrentShare reports whether a share key decrypts one of the shares in a new snapshot.
func (s *revokedSite) opensACurrentShare(keyFile string) bool {
	identities, err := age.ParseIdentities(strings.NewReader(s.readFile(keyFile)))
	must(s.t, err)
	archive, err := zip.OpenReader(s.pathOf(s.takeSnapshot()))
	must(s.t, err)
	defer archive.Close()
	for _, member := range archive.File {
		if !strings.HasSuffix(member.Name, ".age") {
			continue
		}
		share, err := member.Open()
		must(s.t, err)
		_, err = age.Decrypt(armor.NewReader(share), identities...)
		share.Close()
		if err == nil {
			return true
		}
	}
	return false
}

func (s *revokedSite) deriveLine(image string, version int) string {
	return fmt.Sprintf("key derive --machine laptop --image %s --name db --purpose aes-256 --generation 1 --key-version %d --policy %s",
		image, version, s.policyState().Constraint)
}
