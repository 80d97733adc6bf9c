package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// step is one action of a plan. The first line of its text is the title, and any further lines are details.
type step struct {
	text string

	// A step has one or both of these parts. The first needs no signature, and changes neither the plan nor another machine.
	begin, run func(context.Context) error
}

// plan lists the steps that bring the machines and the cluster into the state that the folder describes.
type plan struct {
	*applier
	view     *clusterstatus.View
	machines []*machine // the key nodes, followed by the function hosts
	nodes    []*machine // the prefix of machines that contains the key nodes
	policy   []string   // the desired node policy
	steps    []step
	returns  []string // what the steps bring back, although the operators have removed it

	exceptions    *api.Exceptions // those in force; nil if the checks have not begun
	replacesNodes bool            // a step restarts a node with the new image

	healthy *clusterstatus.View // the status that has passed checkOutcome, or nil
}

func (p *plan) addStep(run func(context.Context) error, format string, values ...any) {
	p.steps = append(p.steps, step{text: fmt.Sprintf(format, values...), run: run})
}

func (p *plan) functionHosts() []*machine { return p.machines[len(p.nodes):] }

// makePlan inspects the machines and the cluster, and plans the steps.
func (a *applier) makePlan(ctx context.Context, isFirstRound bool) (p *plan, err error) {
	p = &plan{applier: a}
	p.machines, err = a.inspectAll(ctx, a.spec.Machines(), manageapi.Admin)
	if err != nil {
		return nil, err
	}
	p.nodes = p.machines[:len(a.spec.Nodes)]
	if err := p.releaseFirstNode(ctx); err != nil {
		return nil, err
	}
	p.view, err = a.readClusterWith(ctx, clusterstatus.PatientStatus) // a leaving member that seems silent gets no revocations
	if err != nil {
		return nil, errors.Join(err, problemsOf(p.nodes))
	}
	if err := p.checkCluster(); err != nil {
		return nil, err
	}
	if err := p.excludeUnlisted(); err != nil {
		return nil, err
	}
	if err := p.choosePolicy(); err != nil {
		return nil, err
	}
	p.checkMachines()

	// 1. Send keys and files first, so that revoking a stolen management key does not wait for any signature.
	filesErr := p.planFiles(isFirstRound) // reported at the end, together with any error of planRestarts
	// 2. New machines, new code and a new join key must be allowed before a node needs them.
	if err := p.planMachineLists(ctx); err != nil {
		return nil, err
	}
	if err := p.planExceptions(ctx); err != nil {
		return nil, err
	}
	p.planPolicy()
	p.planJoinKey()
	// 3. New nodes join before others leave, and a dead node is removed before restarts depend on its vote. Nodes that have
	// kept running through a recovery (survivors) restart after the empty nodes have joined, because a restart erases their
	// copy of the root secrets.
	p.planStarts(p.nodes)
	p.planSurvivors()
	p.planRemovals()
	// 4. Restarts come late, because only they put the quorum at risk.
	p.planStarts(p.functionHosts())
	if err := errors.Join(filesErr, p.planRestarts()); err != nil {
		return p, err
	}
	return p, p.planEndOfUpgrade(ctx)
}

// checkCluster refuses a cluster that no plan may change.
func (p *plan) checkCluster() error {
	quorumIsLost := p.view.Majority != nil && !*p.view.Majority // Majority is set only if there is no leader
	if p.view.Ended || quorumIsLost {
		return errors.Join(fmt.Errorf("the cluster has no quorum. Stop no node that still runs, and see %s", connect.RecoveryPage), problemsOf(p.nodes))
	}
	// A new node learns the level only after it has replaced its predecessor, and then serves nothing. A usage error also
	// stops sendWithoutCluster.
	if err := api.CheckLevel(p.view.Level); err != nil {
		return cli.Usagef("%v.\nIf a lost member keeps the level down, remove it with 'claviger cluster remove'", err)
	}
	return nil
}

// releaseFirstNode completes a bootstrap. The first node waits in the state Holding until it is told to serve.
func (p *plan) releaseFirstNode(ctx context.Context) error {
	for i, m := range p.nodes {
		if m.problem != nil || p.dryRun {
			continue
		}
		awaitsRelease := m.Status.State == manageapi.Holding || m.Status.Unfinished
		if !awaitsRelease {
			continue
		}
		if err := p.StartNode(ctx, m.key, m.Name); err != nil {
			return err
		}
		err := p.pollUntilTimeout(ctx, func() error {
			p.nodes[i] = p.inspectMachine(ctx, m.Machine, manageapi.Admin)
			return p.nodes[i].checkServing(ctx)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// signedPolicy returns the node policy that the operators have already signed, including a pending change.
func (p *plan) signedPolicy() []string {
	if len(p.view.NextNodePolicy) > 0 {
		return p.view.NextNodePolicy
	}
	return p.view.NodePolicyNow
}

// choosePolicy sets the desired node policy. If cluster.yaml pins no image, that is the signed policy. Otherwise it is
// derived from the pinned image, the current policy, and the measurements of nodes that need a further constraint.
func (p *plan) choosePolicy() (err error) {
	p.policy = p.signedPolicy()
	if p.spec.Image.IsZero() {
		return nil
	}
	// First derive the policy from the pinned image alone, to find the nodes that it would refuse. An error is ignored,
	// because it may disappear once those nodes' measurements are added.
	p.policy, _ = p.pins.NodePolicy(p.view.NodePolicyNow, nil)
	var seen []string
	for _, m := range p.nodes {
		if m.problem == nil && m.checkConstraints(p.policy) != nil {
			seen = append(seen, m.Constraint)
		}
	}
	p.policy, err = p.pins.NodePolicy(p.view.NodePolicyNow, seen)
	if err != nil {
		return fmt.Errorf("the image section of %s does not match the node policy: %w\nAdd the missing measurement or endorsement", clusterspec.File, err)
	}
	return p.checkNewLines()
}

// checkNewLines refuses a node policy that could not be signed, before the plan signs or sends anything else.
func (p *plan) checkNewLines() error {
	accepted := slices.Concat(p.view.NodePolicyNow, p.pins.Constraints)
	for _, line := range p.policy {
		if slices.Contains(p.view.NodePolicyNow, line) {
			continue
		}
		if err := clusteradmin.CheckNewConstraint(line, accepted...); err != nil {
			return err
		}
	}
	return nil
}

// allowedConstraints lists the builds that may receive files: those of the current node policy and of the desired one.
func (p *plan) allowedConstraints() []string { return slices.Concat(p.view.NodePolicyNow, p.policy) }

// checkCode verifies that a machine is accepted, and what it runs: a node against nodePolicy, and a function host against its
// pinned image.
func (a *applier) checkCode(m *machine, nodePolicy []string) error {
	if m.problem != nil {
		return m.problem
	}
	if err := a.checkMachine(m); err != nil {
		return err
	}
	switch {
	case !m.Functions:
		return m.checkConstraints(nodePolicy)
	case a.functionPins.Constraints != nil:
		return m.checkConstraints(a.functionPins.Constraints)
	}
	return a.functionPins.Check(m.Constraint)
}

// checkMachines records a problem for each machine that runs the wrong code, or is not the member that it should be.
func (p *plan) checkMachines() {
	for _, m := range p.machines {
		if m.problem != nil {
			continue
		}
		// A serving function host is not checked here. If it runs the wrong code, planFiles skips it, and planRestarts
		// gives it the new image.
		if m.Functions && m.isServing() {
			continue
		}
		constraints := p.allowedConstraints()
		if m.isServing() {
			// A serving node receives files before the operators sign anything, and a real member satisfies the current policy.
			constraints = p.view.NodePolicyNow
		}
		if err := p.checkMachine(m); err != nil {
			m.problem = err
		} else if err := p.checkCode(m, constraints); err != nil {
			m.problem = fmt.Errorf("it does not run the pinned image and firmware: %w", err)
		} else if m.isServing() {
			m.problem = m.checkMember(p.view)
		}
	}
}

func joinFileNames(files map[string][]byte) string {
	return strings.Join(slices.Sorted(maps.Keys(files)), ", ")
}

// planFiles plans to send the files that need no restart. A machine does not report which offline collateral it has, so
// the caller sets withCollateral once in each run.
func (p *plan) planFiles(withCollateral bool) error {
	for _, m := range p.machines {
		if !m.isServing() || p.checkCode(m, p.allowedConstraints()) != nil {
			continue
		}
		stage, _, err := p.changesOf(m, p.view.Moves.Key)
		if err != nil {
			return err
		}
		if withCollateral && len(stage.Collateral) > 0 {
			stage.Files[manageapi.CollateralDir] = nil // only adds the name to the step's text
		}
		if len(stage.Files) > 0 {
			deliver := func(ctx context.Context) error {
				return p.deliverTo(ctx, m.Machine, p.allowedConstraints(), p.view.Moves.Key)
			}
			text := fmt.Sprintf("send %s to %s%s", joinFileNames(stage.Files), m, describeAccess(m.Status, p.access))
			p.steps = append(p.steps, step{text: text, begin: deliver})
		}
	}
	return nil
}

// describeAccess lists each management key whose role will change. If the operators see a key that they do not know,
// somebody else has managed the machine.
func describeAccess(status manageapi.Status, wanted manageapi.Access) (text string) {
	roles := rolesOf(status)
	for _, key := range slices.Sorted(maps.Keys(roles)) {
		if wanted.RoleOf(key) == "" {
			text += fmt.Sprintf("\nrevoke the %s key %+.16q, which %s does not list", roles[key], key, clusterspec.File)
		}
	}
	for _, g := range wanted {
		if roles[g.Key.String()] != g.Role {
			text += fmt.Sprintf("\ngrant %s to %s (%.16s…)", g.Role, g.Name, g.Key)
		}
	}
	if len(newGrants(status, wanted)) > 0 {
		text += "\n" + revokedKeyWarning
	}
	return text
}

// planPolicy plans a statement that changes the signed node policy into the desired one.
func (p *plan) planPolicy() {
	if slices.Equal(p.policy, p.signedPolicy()) {
		return
	}
	change := clusteradmin.PolicyChange{Written: p.pins.Constraints}
	details := ""
	pinned, _ := p.pins.NodePolicy(p.view.NodePolicyNow, nil)
	hostChosen := false // a new constraint contains an RTMR0 that only a machine has reported
	for _, line := range p.allowedConstraints() {
		if !slices.Contains(p.view.NodePolicyNow, line) {
			change.Add = append(change.Add, line)
			details += "\nallow " + line
			for _, warning := range clusterstatus.WeaknessWarnings(line) {
				details += "\n" + warning
			}
			if slices.Contains(p.formerConstraints(), line) {
				details += "\n" + revokedBuildWarning
				p.returns = append(p.returns, "an earlier node policy had the build "+line)
			}
			if !slices.Contains(pinned, line) && strings.Contains(line, " RTMR0:") {
				hostChosen = true
				details += "\n" + rtmr0Warning
			}
		} else if !slices.Contains(p.policy, line) {
			change.ThenRemove = append(change.ThenRemove, line)
			details += "\nrevoke after the update " + line
		}
	}
	if details == "" {
		return // only a pending revocation differs, and there is no statement that merely cancels one
	}
	p.addStep(func(ctx context.Context) error {
		if hostChosen && p.yes && len(p.operatorKeys) > 0 {
			return errors.New("--yes does not sign an RTMR0 that a machine has reported. Review the plan without --yes, or list the policy in image.constraints")
		}
		return p.signStatement(ctx, change.Draft)
	}, "sign a new node policy%s", details)
}

const rtmr0Warning = "WARNING: this RTMR0 comes from a machine. It covers the host's ACPI tables, which contain code. Sign only if you expect a new machine size or firmware"

func (p *plan) planStarts(machines []*machine) {
	for _, m := range machines {
		if m.problem == nil && !m.isServing() {
			p.forgetLostKeys(m)
			p.steps = append(p.steps, step{
				text:  fmt.Sprintf("configure and start %s at %s\non the machine %s", m, m.Host, m.MachineID),
				begin: func(ctx context.Context) error { return p.configureMachine(ctx, m) },
				run:   func(ctx context.Context) error { return p.awaitStart(ctx, m) },
			})
			if p.dryRun && m.Status.Problem != "" { // a real run reports it if the node does not become ready
				p.Streams.Notice(fmt.Sprintf("%s reports %+.1000q", m, m.Status.Problem))
			}
		}
	}
}

// planRemovals plans to remove the members that cluster.yaml no longer lists. It never removes a node for not responding,
// because a host can silence any node.
func (p *plan) planRemovals() {
	for _, member := range p.view.Members {
		if p.spec.Nodes[member.Slot] == "" {
			p.addStep(func(ctx context.Context) error { return p.removeNode(ctx, member.Slot) }, "sign the removal of node %s", member.Slot)
		}
	}
}

// planRestarts plans a restart for each machine that needs a new image or new settings.
func (p *plan) planRestarts() (err error) {
	const minNodes = 3 // with fewer nodes, a restart would break the quorum
	revokesImage := slices.ContainsFunc(p.view.NodePolicyNow, func(line string) bool { return !slices.Contains(p.policy, line) })
	degraded := slices.ContainsFunc(p.nodes, func(m *machine) bool { return m.problem != nil })
	for _, m := range p.restartOrder() {
		var files map[string][]byte
		if m.isServing() {
			_, files, err = p.changesOf(m, p.view.Moves.Key)
			if err != nil {
				return err
			}
		}
		hook := p.spec.Hooks.Reboot
		reason := "reboot %s for its new " + joinFileNames(files) // a format: addStep fills in the machine
		if m.isServing() && p.checkCode(m, p.policy) != nil {
			hook = p.spec.Hooks.Replace
			reason = "restart %s with the new image"
		} else if len(files) == 0 {
			continue
		}

		peersUnhealthy := degraded
		if m.Functions {
			peersUnhealthy = problemsOf(p.functionHosts()) != nil
		}
		switch {
		case peersUnhealthy:
			p.Streams.Notice(fmt.Sprintf("%s needs a restart, which must wait until the other machines are healthy", m))
		case !m.Functions && len(p.nodes) < minNodes:
			m.problem = errors.New("it needs a restart, which would break the quorum. Add nodes until there are three")
		default:
			p.replacesNodes = p.replacesNodes || (!m.Functions && m.checkConstraints(p.policy) != nil)
			p.addStep(func(ctx context.Context) error { return p.restartMachine(ctx, m, hook) }, reason+", by %s", m, cmp.Or(hook, "hand"))
		}
	}

	canRestartNodes := !degraded && len(p.nodes) >= minNodes
	if revokesImage && canRestartNodes && !slices.ContainsFunc(p.nodes, p.joinsOutdated) {
		p.addStep(p.awaitRevocation, "wait until the cluster has revoked the old image")
	}
	return nil
}

// joinsOutdated reports whether a node joins with the old image, so that the next round must restart it.
func (p *plan) joinsOutdated(m *machine) bool {
	return m.problem == nil && !m.isServing() && m.checkConstraints(p.policy) != nil
}
