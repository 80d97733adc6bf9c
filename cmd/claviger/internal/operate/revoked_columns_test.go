//go:build unix

package operate

import (
	"encoding/json"
	"os"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/kds/govern"
)

// Reasons why a cell of the table cannot occur, and patterns of warnings. revoked_table_test.go explains the table.
const (
	needsNoStatement = "no statement grants or revokes a management key"
	isInNoFile       = "no file records it, and no command returns it as a side effect"

	warnsOfLoss           = `LOSS +assumed`
	warnsOfLaterStatement = `may UNDO`
)

// undoScenarios are the columns of the table. To add one, write its play function. Each row that it does not mention must stay revoked.
var undoScenarios = []undoScenario{
	{
		name: "another proposal", play: playAnotherProposal,
		warnings:   map[string]string{rowRetired: `(?s)DISCARDS.*\nends .*retires`, rowDisabled: `(?s)DISCARDS.*\nends .*disables`},
		impossible: map[string]string{rowManagementKey: needsNoStatement},
	},
	{
		name: "outdated checkout", play: playOutdatedCheckout,
		warnings: map[string]string{
			rowBuild:         `REVOKED build again`,
			rowApprover:      `REMOVED approver .* former-approver`,
			rowWriter:        `REMOVED writer .* former-writer`,
			rowManagementKey: `grant admin to contractor.*\n.*REVOKED`,
			rowMember:        `former-member.*\n.*REMOVED`,
			rowNodeBuild:     `allow ` + sgxBuild("old-node") + `.*\n.*REVOKED`,
			rowShareKey:      `REPLACED`,
		},
		impossible: map[string]string{rowRetired: isInNoFile, rowDisabled: isInNoFile, rowDomain: isInNoFile, rowAWS: isInNoFile,
			rowLeaveOnStop: isInNoFile},
	},
	adminAPIColumn,
	{name: "policy apply", play: playPolicyApply, impossible: rowsOutsidePolicyFiles()},
	// A restore ends by applying cluster.yaml, which revokes node builds and management keys again, but only after the new epoch has opened.
	{
		name: "older disks", play: playOlderDisks,
		warnings:  restoreWarnings(`may return:\n.*a management key`),
		transient: []string{rowNodeBuild, rowManagementKey},
	},
	{name: "older snapshot", play: playOlderSnapshot, warnings: restoreWarnings(""), transient: []string{rowNodeBuild}},
	{name: "older snapshot and folder", play: playOlderSnapshotAndFolder, warnings: restoreWarnings(`(?s)management key may return.*contractor`)},
	{
		name: "repair of the removal", play: playRepairOfTheRemoval,
		impossible: map[string]string{rowManagementKey: needsNoStatement},
	},
	{
		name: "repair after the removal", play: playRepairAfterTheRemoval,
		warnings: map[string]string{rowMember: warnsOfLaterStatement, rowDomain: warnsOfLaterStatement, rowAWS: warnsOfLaterStatement,
			rowLeaveOnStop: warnsOfLaterStatement,
			rowNodeBuild:   warnsOfLaterStatement, rowShareKey: warnsOfLaterStatement},
		impossible: map[string]string{rowManagementKey: needsNoStatement},
	},
}

// restoreWarnings returns the warnings that a restore must print. The general warning of a loss is enough for rows that a repair revokes
// again. A row that gives access to the root secrets needs a specific warning, because the repair comes too late.
func restoreWarnings(ofManagementKey string) map[string]string {
	return map[string]string{
		rowBuild:         warnsOfLoss,
		rowApprover:      warnsOfLoss,
		rowWriter:        warnsOfLoss,
		rowRetired:       warnsOfLoss,
		rowDisabled:      warnsOfLoss,
		rowMember:        warnsOfLoss,
		rowDomain:        warnsOfLoss,
		rowAWS:           warnsOfLoss,
		rowLeaveOnStop:   warnsOfLoss,
		rowNodeBuild:     `revoked.*` + sgxBuild("old-node"),
		rowOperator:      `removed operator \w+ returns`,
		rowShareKey:      `replaced share keys return`,
		rowManagementKey: ofManagementKey,
	}
}

// playAnotherProposal lets the first signer of each removal sign something else before the second signer's turn.
func playAnotherProposal(s *revokedSite) {
	for _, row := range s.rows {
		switch row.signers {
		case twoApprovers:
			s.mustRun(row.removal(s) + " --key @ann")
			preview := s.runCommand("key rotate acme/shop").all
			s.runUnlessRefused("key rotate acme/shop --key @ann", "could discard a revocation")
			s.mustRun("policy approve acme/shop --key @ben --proposal " + s.policyState().Open[0].Statement)
			s.checkRows(preview, row)
		case twoOperators:
			// The cluster keeps no proposals of operators. The second signer names the removal, and so notices that it is void.
			removal := row.removal(s)
			s.mustRun(removal + " --key @alice.key --out @removal.json")
			s.mustRun("cluster team " + s.newName() + byOperators)
			if !s.runUnlessRefused(removal+" --key @bob.key --with @removal.json", "start again without --with") {
				s.mustRun(removal + byOperators)
			}
			s.checkRows("", row)
		default:
			// A writer needs no second signer, so the other proposal is an earlier request that still has the old value.
			var request struct{ Statement string }
			s.runJSON(&request, "secret put acme/shop/db --file @leaked-value --key @ann --out @request.json")
			s.revokeRows(row)
			s.runUnlessRefused("secret approve @request.json --key @ben --proposal "+request.Statement, "version")
			s.checkRows("", row)
		}
	}
}

// saveFolder returns a function that replaces the cluster folder with a copy of its present state.
func (s *revokedSite) saveFolder() (revert func()) {
	must(s.t, os.CopyFS(s.pathOf("outdated"), os.DirFS(s.pathOf("production"))))
	return func() {
		must(s.t, os.RemoveAll(s.pathOf("production")))
		must(s.t, os.Rename(s.pathOf("outdated"), s.pathOf("production")))
	}
}

// playOutdatedCheckout applies the cluster folder and the other files from before the removals.
func playOutdatedCheckout(s *revokedSite) {
	revertFolder := s.saveFolder()
	s.revokeRows(s.rows...)
	revertFolder()

	preview := s.runCommand(apply + " --dry-run").all
	if s.name != sharesSite && s.runUnlessRefused(signedApply, "add --bring-back") {
		s.t.Error("the outdated folder was not refused")
	}
	s.mustRun(signedApply + bringBack)
	switch s.name {
	case policySite:
		if out := s.runCommand("policy propose @first.yaml" + byOtherApprovers).all; !strings.Contains(out, "add --bring-back") {
			s.t.Errorf("the outdated file was not refused:\n%s", out)
		}
		preview += s.previewAndSign("policy propose @first.yaml --bring-back", byOtherApprovers)
		s.runUnlessRefused("secret approve @first-request.json --send", "make a new request")
	case clusterSite:
		preview += s.previewAndSign(firstTeam, byOperators)
	case sharesSite:
		preview += s.previewAndSign(firstRecipients, byOperators)
	}
	s.checkRows(preview, s.rows...)
}

func rowsOutsidePolicyFiles() map[string]string {
	reasons := map[string]string{}
	for _, row := range revocables {
		if row.site != policySite || row.name == rowManagementKey {
			reasons[row.name] = "it is no part of a policy"
		}
	}
	return reasons
}

// playPolicyApply applies the policy's file from just before each removal, so that one row's refusal cannot hide another's fault.
// The file has an edit of its own, and so equals no earlier document.
func playPolicyApply(s *revokedSite) {
	must(s.t, os.Mkdir(s.pathOf("policies"), 0o700))
	for _, row := range s.rows {
		d := s.policyState().Document
		d.Keys = []govern.KeyRule{{Name: "*"}, {Name: s.newName()}}
		text, err := admin.DocumentText(d)
		must(s.t, err)
		s.writeFile("policies/shop.yaml", string(text))
		s.revokeRows(row)
		s.runUnlessRefused("policy apply @policies"+byOtherApprovers, "would undo a later change")
		s.checkRows("", row)
	}
}

func (s *revokedSite) previewAndSign(line, keys string) (preview string) {
	preview = s.runCommand(line).all
	s.mustRun(line + keys)
	return preview
}

// playOlderDisks lets the host boot a disk from before the removals. The operators pass no snapshot, but have taken one.
func playOlderDisks(s *revokedSite) {
	rollBack := s.backUpDisks("a")
	s.revokeRows(s.rows...)
	s.takeSnapshot()
	rollBack()
	s.checkRows(s.restoreAnyway(""), s.rows...)
}

// loseChanges runs a function, and then restores a snapshot from before it on a new machine. It returns what restoreAnyway does.
func (s *revokedSite) loseChanges(changes func()) (preview string) {
	snapshot := s.takeSnapshot()
	changes()
	s.replaceMachines("a")
	return s.restoreAnyway(snapshot)
}

func playOlderSnapshot(s *revokedSite) {
	preview := s.loseChanges(func() {
		s.revokeRows(s.rows...)
		s.takeSnapshot()
	})
	s.checkRows(preview, s.rows...)
}

// playOlderSnapshotAndFolder leaves the journals as the only proof of the removals.
func playOlderSnapshotAndFolder(s *revokedSite) {
	preview := s.loseChanges(func() {
		revertFolder := s.saveFolder()
		s.revokeRows(s.rows...)
		revertFolder()
	})
	s.checkRows(preview, s.rows...)
}

// playRepairOfTheRemoval loses the removals. The first who repair the policy have signed none of them.
func playRepairOfTheRemoval(s *revokedSite) {
	if s.name != policySite {
		s.loseChanges(func() { s.revokeRows(s.rows...) })
		s.repairCluster()
		return
	}
	s.loseChanges(func() { s.revokeRows(s.rows...) })
	if s.runCommand("repair" + byOtherApprovers).ok {
		s.t.Fatal("two of five approvers have repaired the policy, although neither knows of the removals")
	}
	s.checkRows(s.repairPolicy(""), s.rows...)
}

// playRepairAfterTheRemoval loses statements that contain or grant the rows. The removals follow the restore, because they are
// urgent, and then the repair offers to repeat the lost statements. A closed policy takes no removal, so its approvers repair it
// first, and once more afterwards, together with its writer.
func playRepairAfterTheRemoval(s *revokedSite) {
	lost := map[string][]string{
		policySite: {
			"policy allow acme/shop " + sgxBuild("next") + " --key @ben --key @dan", // a key repairs only with a journal from before the loss
			"key disable acme/shop --key-version 2" + byOtherApprovers,
			"key enable acme/shop" + byOtherApprovers,
			"secret put acme/shop/db --file @leaked-value --key @pipeline",
		},
		clusterSite: {
			firstTeam + " --member @ben.pub" + byOperators,
			"cluster rights acme --remove-domain sold.example" + byOperators,
			"cluster rights acme --domain sold.example" + byOperators,
			"cluster aws --refuse" + byOperators,
			"cluster aws --allow" + byOperators,
			"cluster leave-on-stop --off" + byOperators,
			"cluster leave-on-stop --on" + byOperators,
			"cluster policy --remove " + sgxBuild("old-node") + byOperators,
			"cluster policy --add " + sgxBuild("old-node") + byOperators,
			firstRecipients + byOperators,
		},
		sharesSite: {firstRecipients + byOperators},
	}
	s.loseChanges(func() {
		for _, line := range lost[s.name] {
			s.mustRun(line)
		}
	})
	if s.name == policySite {
		s.repairPolicy("")
	}
	s.revokeRows(s.rows...)
	if s.name == policySite {
		s.checkRows(s.repairPolicy(" --key @pipeline"), s.rows...)
	} else {
		s.repairCluster()
	}
}

// repairAdvice is the part of the output of 'repair --json' that users must act on.
type repairAdvice struct {
	Questions []struct{ ID string }
	Todo      []struct {
		Name          string
		Says, Command []string
	}
}

// repairPolicy repeats all lost statements of acme/shop, and opens it. It returns the preview.
func (s *revokedSite) repairPolicy(flags string) (preview string) {
	line := "repair --lose-data-unsafe --key @ann --key @ben" + byOtherApprovers + flags
	var advice struct{ Policies []repairAdvice }
	must(s.t, json.Unmarshal([]byte(s.runCommand(line+" --dry-run --json").stdout), &advice)) // it exits with 4 if work is left
	for _, policy := range advice.Policies {
		for _, question := range policy.Questions {
			line += " --repeat " + question.ID
		}
	}
	preview = s.runCommand(line + " --dry-run").all
	s.mustRun(line)
	return preview
}

// repairCluster signs every command that 'repair' prints for the operators. It checks each row against the text that 'repair' has
// printed for the last statement of the row's kind.
func (s *revokedSite) repairCluster() {
	var advice repairAdvice
	s.runJSON(&advice, "repair --journal @alice.key.journal --journal @bob.key.journal")
	printed := map[string]string{}
	for _, task := range advice.Todo {
		if len(task.Command) > 0 && task.Command[0] == "cluster" {
			printed[task.Name] = strings.Join(task.Says, "\n")
			s.runCommand(strings.Join(task.Command, " ") + byOperators) // it may no longer apply
		}
	}
	for _, row := range s.rows {
		s.checkRows(printed[row.kinds[0]], row)
	}
}
