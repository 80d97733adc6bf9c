//go:build unix

package signingtest

import (
	"cmp"
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
)

// Steps that can be played at any time.
var eventSteps = map[string]func(*world, step){
	"start":    (*world).createPolicy,
	"snapshot": (*world).takeSnapshot,
	"backup":   (*world).backUpDisks,
	"down":     (*world).failNode,
	"stop":     (*world).stopCleanly,
	"lag":      (*world).isolateFollower,
	"return":   (*world).returnNode,
	"restore":  (*world).restoreCluster,
	"midnight": (*world).passMidnight,
	"repair":   (*world).playRepairRound,
	"recover":  (*world).playWholeRepair,
	"excuse":   (*world).excuseKeys,
	"settle":   (*world).settlePolicy,
}

// Steps that do nothing while the whole policy is lost.
var policySteps = map[string]func(*world, step){
	"commit":  (*world).commitFile,
	"allow":   (*world).changeBuild,
	"revoke":  (*world).changeBuild,
	"propose": (*world).submitFile,
	"apply":   (*world).submitFile,
	"approve": (*world).answerProposal,
	"reject":  (*world).answerProposal,
	"rotate":  (*world).changeKeys,
	"disable": (*world).changeKeys,
	"enable":  (*world).changeKeys,
	"retire":  (*world).changeKeys,
	"put":     (*world).changeSecret,
	"delete":  (*world).changeSecret,
	"follow":  (*world).followLastAdvice,
	"forget":  (*world).loseJournal,
	"publish": (*world).publishGuest,
	"confirm": (*world).confirmByHand,
	"forge":   (*world).forgeRepair,
	"look":    (*world).listWaiting,
}

func (w *world) playStep(s step) {
	w.played = append(w.played, s)
	w.logf("\n# %s", s)
	w.model = w.models[0]
	if s.has(secondPolicy) && s.verb() != "start" {
		w.model = lastOf(w.models)
	}
	switch {
	case eventSteps[s.verb()] != nil:
		eventSteps[s.verb()](w, s)
	case policySteps[s.verb()] == nil:
		check(fmt.Errorf("unknown step %q", s))
	case w.model.hasPolicy():
		policySteps[s.verb()](w, s)
	}
	w.forEachPolicy(w.runWorkloads)
}

// secondPolicy is the word with which the step "start" creates that policy too, and with which other steps select it.
const secondPolicy = "blog"

// createPolicy bootstraps the cluster, creates the policy as the commit c0, and takes a snapshot. With the word
// "early", the snapshot lacks the policy.
func (w *world) createPolicy(s step) {
	for name, k := range keys {
		writeFile(name, pem.EncodeToMemory(must(ssh.MarshalPrivateKey(k.private, name))))
		writeFile(name+".pub", k.line)
	}
	if s.has("upgraded") {
		w.upgradeCluster(s)
		return
	}
	w.bootstrapCluster(s.number("nodes", 1))
	w.mustRun("cluster team acme --member alice.pub --key operator.key")
	if s.has("early") {
		w.takeSnapshot(s)
	}
	w.proposeFirstFile(step{"add=alice,bob,carol,pipeline,sgx1,tdx1@fw1", "threshold=1"}, s)
	if s.has(secondPolicy) {
		w.model = newModel(w.model.clusterModel, "acme/"+secondPolicy)
		w.models = append(w.models, w.model)
		w.proposeFirstFile(step{"add=alice,bob,pipeline,sgx1", "threshold=1"}, nil)
	}
	if !s.has("early") {
		w.takeSnapshot(s)
	}
}

func (w *world) proposeFirstFile(usual, edits step) {
	m := w.model
	m.commits["c0"] = document{Policy: m.name}.withEdits(usual).withEdits(edits)
	writeFile(m.policyFile(), m.commits["c0"].text())
	w.mustRun("policy propose " + m.policyFile() + " --key alice")
	w.judgeCommand(signing{command: "policy propose", signer: "alice"})
}

// editedFile returns the commit that the option "from" names, or else the document in force, with the step's edits.
func (w *world) editedFile(s step) document {
	base, found := w.model.commits[s.option("from")]
	if !found {
		base = w.model.current.document
	}
	return base.withEdits(s)
}

func (w *world) commitFile(s step) { w.model.commits[s.option("as")] = w.editedFile(s) }

// signInTurn lets the step's signers run a command, until the policy changes. These words of the step vary that:
//
//	short     the statement expires at midnight
//	json      the signers read the JSON output
//	api       the signers post the request to their admin API instead, if there is a request
//	approve   the later signers approve the proposal of the first
func (w *world) signInTurn(s step, request map[string]any, args ...string) {
	last := lastOf(w.model.history)
	known := len(w.model.statements)
	if s.has("short") {
		args = append(args, "--expires", today())
	}
	for _, signer := range s.list("by") {
		if s.has("approve") && len(w.model.statements) > known {
			args = []string{"policy", "approve", w.model.name, "--proposal", w.model.statements[known].hash, "--bring-back"}
			request = nil
		}
		switch {
		case lastOf(w.model.history) != last:
			return
		case s.has("api") && request != nil:
			w.signThroughAPI(signer, request)
		case s.has("json"):
			w.runAs(signer, append(args, "--json")...)
		default:
			w.runAs(signer, args...)
		}
	}
}

func (w *world) changeBuild(s step) {
	if name := w.model.current.nameOf(s.option("build")); name != "" && s.has("byname") {
		w.revokeByName(s, name)
		return
	}
	constraint := newEntry(s.option("build")).constraint()
	request := map[string]any{s.verb(): constraint}
	args := []string{"policy", s.verb(), w.model.name, constraint}
	if s.verb() == "allow" {
		args = append(args, "--bring-back")
	} else { // a script revokes an image on one firmware, which is the harder case for the gate
		request["entry_only"] = true
		args = append(args, "--entry-only")
	}
	if name := s.option("name"); name != "" {
		request["name"] = name
		args = append(args, "--name", name)
	}
	w.signInTurn(s, request, args...)
}

func (w *world) submitFile(s step) {
	d := w.editedFile(s)
	writeFile(w.model.policyFile(), d.text())
	if s.verb() == "apply" {
		w.signInTurn(s, nil, "policy", "apply", w.model.policyFolder())
		return
	}
	request := map[string]any{"document": d, "after": lastOf(w.model.history).hash}
	w.signInTurn(s, request, "policy", "propose", w.model.policyFile(), "--bring-back")
}

func (w *world) answerProposal(s step) {
	if waiting := w.model.waiting; len(waiting) > 0 {
		proposal := waiting[s.number("pick", 0)%len(waiting)]
		args := []string{"policy", s.verb(), w.model.name, "--proposal", proposal.hash}
		if s.verb() == "approve" {
			args = append(args, "--bring-back")
		}
		w.signInTurn(s, nil, args...)
	}
}

func (w *world) changeKeys(s step) {
	version := cmp.Or(s.option("version"), "1")
	switch s.verb() {
	case "rotate":
		w.signInTurn(s, map[string]any{"rotate": true}, "key", "rotate", w.model.name)
	case "enable":
		w.signInTurn(s, nil, "key", "enable", w.model.name)
	case "disable":
		w.signInTurn(s, nil, "key", "disable", w.model.name, "--key-version", version)
	case "retire":
		w.signInTurn(s, nil, "key", "retire", w.model.name, "--key-version", version, "--lose-data-unsafe")
	}
}

// newValueFile returns a file with the next value of the secret.
func (w *world) newValueFile() string {
	w.values++
	writeFile("value", "N="+strings.Repeat("x", w.values))
	return "value"
}

func (w *world) changeSecret(s step) {
	args := []string{"secret", s.verb(), w.model.secretPath()}
	file := w.newValueFile() // a deletion has a number too
	if s.verb() == "put" {
		args = append(args, "--env-file", file)
	}
	if len(s.list("by")) > 1 {
		args = append(args, "--out", "secret.request")
	}
	w.signSecret(args, s.list("by"))
}

// signSecret lets the first signer run a command, and the others approve its request as the output tells them.
func (w *world) signSecret(args, signers []string) {
	w.secretSigners = nil
	for _, file := range flagValues(args, "--out") {
		check(os.RemoveAll(file))
	}
	for _, signer := range signers {
		args = findCommand(w.runAs(signer, args...).text, "secret approve")
		if args == nil {
			return
		}
	}
}

// loseJournal deletes a journal, unless that could be the only record of the policy's creation.
func (w *world) loseJournal(s step) {
	name := s.option("by")
	if slices.Contains(keyNames, name) && !w.played[0].has("early") {
		check(os.RemoveAll(name + ".journal"))
		for _, m := range w.models {
			m.records[name] = newRecords()
			m.records[name].begunAt = m.clock + 1
		}
	}
}

// confirmByHand confirms the registers, which must not open a closed policy.
func (w *world) confirmByHand(s step) {
	for _, signer := range s.list("by") {
		w.runAs(signer, "policy", "registers", w.model.name, "--confirm")
	}
}

// listWaiting is an approver's daily job, which saves the histories in their journal.
func (w *world) listWaiting(s step) {
	for _, signer := range s.list("by") {
		output := w.runLine("policy list acme --waiting --key " + signer)
		for _, m := range w.models {
			if strings.Contains(output.text, "Waiting for the key") && slices.Contains(m.approvers(), signer) {
				m.records[signer].witness(m.history)
			}
		}
	}
}
