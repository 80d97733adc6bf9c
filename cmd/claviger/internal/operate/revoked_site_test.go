//go:build unix

package operate

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/key"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/repair"
	"github.com/claviger/claviger/cmd/claviger/internal/secret"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/kds/govern"
)

const (
	byOperators      = " --key @alice.key --key @bob.key"
	byOtherApprovers = " --key @dan --key @eve" // they sign no removal

	// These commands grant what the rows revoke.
	firstTeam       = "cluster team acme --member @ann.pub --member @former-member.pub"
	firstRecipients = "cluster operators --recipient @alice.txt --recipient @bob.txt --recipient @carol.txt"
)

// revokedSite is the fixture of TestRevokedStaysRevoked: a cluster of one node, on which one scenario (a column) runs for some revocable
// things (rows). Two of its three operators must sign, and two of the five approvers of acme/shop.
type revokedSite struct {
	*deployment
	name   string
	table  *revokedTable
	column undoScenario
	rows   []revocable
	names  int // the number of calls of newName
}

// newRevokedSite returns a site on which all the rows are in force.
func newRevokedSite(t *testing.T, table *revokedTable, column undoScenario, rows []revocable) *revokedSite {
	s := &revokedSite{deployment: newDeployment(t), name: rows[0].site, table: table, column: column, rows: rows}
	s.writeFile("carol.txt", s.wantOutput(0, "", "cluster operator-key --out @carol.key --share-key @carol-share.key"))
	s.wantOutput(0, "", s.initLine("a")+" --operator @carol.txt --threshold 2 --expected @registers.json")
	s.editSpec(func(spec *clusterspec.Spec) {
		spec.Access["contractor"] = clusterspec.Grant{Key: s.newKey("contractor.key"), Role: "admin"}
	})
	s.wantOutput(0, "1 node votes", signedApply)
	for _, name := range []string{"ann", "ben", "dan", "eve", "pipeline", "former-approver", "former-writer", "former-member"} {
		s.newSSHKey(name)
	}
	s.mustRun(firstTeam + byOperators)

	switch s.name {
	case policySite:
		s.createPolicy()
	case clusterSite:
		s.mustRun("cluster rights acme --domain sold.example" + byOperators)
		s.mustRun("cluster aws --allow" + byOperators)
		s.editSpec(func(spec *clusterspec.Spec) {
			spec.Image = clusterspec.Image{Constraints: append([]string{sgxBuild("old-node")}, spec.Genesis.NodePolicy...)}
		})
		s.mustRun(signedApply)
	}
	for _, row := range rows {
		if !row.inForce(s) {
			t.Fatalf("%s is not in force on a new site", row.name)
		}
	}
	return s
}

// createPolicy creates acme/shop from the file first.yaml, with three key versions and a secret.
func (s *revokedSite) createPolicy() {
	s.writeFile("first.yaml", s.mustRun("policy new acme/shop --threshold 2 --allow "+sgxBuild("old")+" --allow "+sgxBuild("current")+
		" --approver @ann.pub --approver @ben.pub --approver @dan.pub --approver @eve.pub --approver @former-approver.pub"+
		" --writer @pipeline.pub --writer @former-writer.pub"))
	s.mustRun("policy propose @first.yaml --key @ann")
	for range 2 {
		s.mustRun("key rotate acme/shop" + byOtherApprovers)
	}
	s.mustRun("key disable acme/shop --key-version 1" + byOtherApprovers) // so that it can be retired
	s.writeFile("leaked-value", "leaked")
	s.writeFile("new-value", "a value of another length")
	s.mustRun("secret put acme/shop/db --file @leaked-value --key @pipeline --out @first-request.json")
}

func (s *revokedSite) newSSHKey(name string) {
	public, private, err := ed25519.GenerateKey(nil)
	must(s.t, err)
	block, err := ssh.MarshalPrivateKey(private, name)
	must(s.t, err)
	sshPublic, err := ssh.NewPublicKey(public)
	must(s.t, err)
	s.writeFile(name, string(pem.EncodeToMemory(block)))
	s.writeFile(name+".pub", fmt.Sprintf("%s %s", bytes.TrimSpace(ssh.MarshalAuthorizedKey(sshPublic)), name))
}

func sgxBuild(image string) string { return fmt.Sprintf("C:%x", sim.App(image).MREnclave()) }

func (s *revokedSite) operatorKey(name string) string {
	return s.mustMatch(s.readFile(name+".txt"), `public key +(\w+)`)
}

func (s *revokedSite) newName() string {
	s.names++
	return fmt.Sprint("name-", s.names)
}

// commandOutcome is the result of one run of claviger.
type commandOutcome struct {
	ok     bool
	stdout string
	all    string // standard error and standard output
}

// runCommand is like deployment.tryCommand, but also has the approvers' commands, and selects the cluster.
func (s *revokedSite) runCommand(line string) commandOutcome {
	s.t.Helper()
	args := strings.Fields(line)
	for i, word := range args {
		if name, isFile := strings.CutPrefix(word, "@"); isFile {
			args[i] = s.pathOf(name)
		}
	}
	env := []string{"CLAVIGER_SIM=" + s.pathOf("world.json"), "CLAVIGER_CLUSTER=" + s.pathOf("production/cluster.json"), "HOME=" + s.dir}
	program := clitest.Program(Command, key.Command, policy.Command, repair.Command, secret.Command)
	var stdout, stderr processtest.Log
	code := program(s.t.Context(), args, env, strings.NewReader(""), &stdout, &stderr)
	all := strings.ReplaceAll(stderr.String()+stdout.String(), s.dir+"/", "")
	s.t.Logf("$ claviger %.300s\n%.4000s", line, all)
	return commandOutcome{ok: code == 0, stdout: stdout.String(), all: all}
}

// mustRun runs a command that must succeed, and returns its standard output.
func (s *revokedSite) mustRun(line string) string {
	s.t.Helper()
	outcome := s.runCommand(line)
	if !outcome.ok {
		s.t.Fatalf("claviger %.300s has failed", line)
	}
	return outcome.stdout
}

// runUnlessRefused runs a command that may fail, but only with the given refusal.
func (s *revokedSite) runUnlessRefused(line, refusal string) bool {
	s.t.Helper()
	outcome := s.runCommand(line)
	if !outcome.ok && !strings.Contains(outcome.all, refusal) {
		s.t.Fatalf("claviger %.300s has failed; want success or %q", line, refusal)
	}
	return outcome.ok
}

func (s *revokedSite) runJSON(result any, line string) {
	s.t.Helper()
	must(s.t, json.Unmarshal([]byte(s.mustRun(line+" --json")), result))
}

func (s *revokedSite) policyState() (life admin.Life) {
	s.runJSON(&life, "policy show acme/shop")
	return life
}

func (s *revokedSite) policyDocument() *govern.Document { return s.policyState().Document }

// proposalWithout returns the command that removes an approver or a writer from the current policy.
func (s *revokedSite) proposalWithout(name string) string {
	isLeaving := func(key string) bool { return key == s.readFile(name+".pub") }
	d := s.policyDocument()
	d.Approvers.Keys = slices.DeleteFunc(d.Approvers.Keys, isLeaving)
	d.Writers = slices.DeleteFunc(d.Writers, isLeaving)
	text, err := admin.DocumentText(d)
	must(s.t, err)
	s.writeFile("next.yaml", string(text))
	return "policy propose @next.yaml"
}

// revokeRows removes some rows, with all signatures.
func (s *revokedSite) revokeRows(rows ...revocable) {
	for _, row := range rows {
		line := row.removal(s)
		for _, signer := range row.signers {
			if signer != "" {
				line += " --key @" + signer
			}
		}
		s.mustRun(line)
		if row.inForce(s) {
			s.t.Fatalf("%s is still in force after its removal", row.name)
		}
	}
}

// takeSnapshot returns the name of a new snapshot.
func (s *revokedSite) takeSnapshot() string {
	name := s.newName() + ".zip"
	s.mustRun("cluster snapshot @production @" + name)
	return name
}

// restoreAnyway restores the cluster from a snapshot, or for an empty name from its disk. It overrides a refusal, so that the
// refusal of one row does not hide what happens to the others. It returns what the operators have read before they signed.
func (s *revokedSite) restoreAnyway(snapshot string) (preview string) {
	const override = " --ignore-journal-unsafe"
	line := restoreOf(snapshot) + asAlice + asBob
	unanswered := func() string { return s.runCommand(strings.Replace(line, " --yes", "", 1)).all }
	preview = unanswered()
	if strings.Contains(preview, override) {
		line += override
		preview += unanswered()
	}
	s.mustRun(line)
	return preview
}
