package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// step is one line of a plan. Further lines of its text are details.
type step struct {
	text string
	run  func(context.Context) error
}

// plan is the difference between the folder and what the machines have shown.
type plan struct {
	*applier
	view     *clusterstatus.View
	machines []*machine
	nodes    []*machine // the first of machines
	policy   []string   // the node policy to reach
	steps    []step
}

func (p *plan) add(run func(context.Context) error, format string, values ...any) {
	p.steps = append(p.steps, step{fmt.Sprintf(format, values...), run})
}

// survey reads the machines and the cluster, and makes the plan.
func (a *applier) survey(ctx context.Context, first bool) (p *plan, err error) {
	p = &plan{applier: a}
	if p.machines, err = a.inspectAll(ctx, a.spec.Machines(), manageapi.Admin); err != nil {
		return nil, err
	}
	p.nodes = p.machines[:len(a.spec.Nodes)]
	if err := p.releaseFounder(ctx); err != nil {
		return nil, err
	}
	if p.view, err = a.readCluster(ctx); err != nil {
		return nil, errors.Join(err, problemsOf(p.nodes))
	}
	if p.view.Ended || (p.view.Majority != nil && !*p.view.Majority) {
		return nil, errors.Join(fmt.Errorf("the cluster has no quorum. Stop no node that still runs, and see %s", connect.RecoveryPage), problemsOf(p.nodes))
	}
	if err := p.choosePolicy(); err != nil {
		return nil, err
	}
	p.checkMachines()

	// 1. Keys and files come first, so that the removal of a stolen key waits for nobody's signature.
	err = p.planFiles(first)
	// 2. New code and a new join key must be allowed before a node needs them.
	p.planPolicy()
	p.planJoinKey()
	// 3. Nodes join before others leave, and a dead node leaves before restarts need its vote. The survivors of a recovery join
	// last, because their memory has a copy of the root secrets until then.
	p.planStarts(p.nodes)
	p.planSurvivors()
	p.planRemovals()
	// 4. Restarts come last, because only they put the quorum at risk.
	p.planStarts(p.machines[len(p.nodes):])
	return p, errors.Join(err, p.planRestarts())
}

// releaseFounder lets the first node serve, which waits for that after a bootstrap.
func (p *plan) releaseFounder(ctx context.Context) error {
	for i, m := range p.nodes {
		if m.problem != nil || (m.Status.State != manageapi.Holding && !m.Status.Unfinished) || p.dryRun {
			continue
		}
		if err := p.StartNode(ctx, m.key, m.Name); err != nil {
			return err
		}
		if err := p.poll(ctx, func() error {
			p.nodes[i] = p.inspect(ctx, m.Machine, manageapi.Admin)
			return p.nodes[i].checkServing(ctx)
		}); err != nil {
			return err
		}
	}
	return nil
}

// signedPolicy is the node policy that the cluster reaches without another statement.
func (p *plan) signedPolicy() []string {
	if len(p.view.NextNodePolicy) > 0 {
		return p.view.NextNodePolicy
	}
	return p.view.NodePolicyNow
}

func (p *plan) choosePolicy() (err error) {
	if p.policy = p.signedPolicy(); p.spec.Image.IsZero() {
		return nil
	}
	p.policy, _ = p.pins.NodePolicy(p.view.NodePolicyNow, nil) // a new machine may still add a line
	var seen []string
	for _, m := range p.nodes {
		if m.problem == nil && m.runs(p.policy) != nil {
			seen = append(seen, m.Constraint)
		}
	}
	if p.policy, err = p.pins.NodePolicy(p.view.NodePolicyNow, seen); err != nil {
		return fmt.Errorf("the image section of %s does not match the node policy: %w\nAdd the missing measurement or endorsement", clusterspec.File, err)
	}
	return nil
}

// allowed is the code that gets files: that of the present node policy, and that of the pinned image.
func (p *plan) allowed() []string { return slices.Concat(p.view.NodePolicyNow, p.policy) }

// checkCode compares a node with a node policy, and a function host with its pinned image.
func (a *applier) checkCode(m *machine, nodePolicy []string) error {
	switch {
	case m.problem != nil:
		return m.problem
	case !m.Functions:
		return m.runs(nodePolicy)
	case a.functionPins.Constraints != nil:
		return m.runs(a.functionPins.Constraints)
	}
	return a.functionPins.Check(m.Constraint)
}

func (p *plan) checkMachines() {
	for _, m := range p.machines {
		if m.problem != nil || (m.Functions && m.serves()) { // an outdated function host gets no files, but a new image
			continue
		}
		lines := p.allowed()
		if m.serves() { // it gets files before anybody signs, and a real member needs no new line
			lines = p.view.NodePolicyNow
		}
		if err := p.checkCode(m, lines); err != nil {
			m.problem = fmt.Errorf("it does not run the pinned image and firmware: %w", err)
		} else if m.serves() {
			m.problem = m.checkMember(p.view)
		}
	}
}

func names(files map[string][]byte) string {
	return strings.Join(slices.Sorted(maps.Keys(files)), ", ")
}

// planFiles sends offline collateral once in each run, because a machine does not say which it has.
func (p *plan) planFiles(withCollateral bool) error {
	for _, m := range p.machines {
		if !m.serves() || p.checkCode(m, p.allowed()) != nil {
			continue
		}
		stage, _, err := p.changesOf(m, p.view.Moves.Key)
		if err != nil {
			return err
		}
		if withCollateral && len(stage.Collateral) > 0 {
			stage.Files[manageapi.CollateralDir] = nil
		}
		if len(stage.Files) > 0 {
			p.add(func(ctx context.Context) error { return p.deliverTo(ctx, m.Machine, p.allowed(), p.view.Moves.Key) },
				"send %s to %s%s", names(stage.Files), m, describeAccess(m.Status, p.access))
		}
	}
	return nil
}

// describeAccess names each key whose role changes. A key that the operators do not know shows that somebody else has managed the machine.
func describeAccess(status manageapi.Status, wanted manageapi.Access) (text string) {
	roles := map[string]manageapi.Role{}
	for _, g := range status.Access {
		roles[g.Key.String()] = g.Role
	}
	roles[status.SetupKey] = manageapi.Admin
	for _, key := range slices.Sorted(maps.Keys(roles)) {
		if key != "" && wanted.RoleOf(key) == "" {
			text += fmt.Sprintf("\nrevoke the %s key %+.16q, which %s does not list", roles[key], key, clusterspec.File)
		}
	}
	for _, g := range wanted {
		if roles[g.Key.String()] != g.Role {
			text += fmt.Sprintf("\ngrant %s to %s (%.16s…)", g.Role, g.Name, g.Key)
		}
	}
	return text
}

func (p *plan) planPolicy() {
	if slices.Equal(p.policy, p.signedPolicy()) {
		return
	}
	args, details := []string{"policy"}, ""
	pinned, _ := p.pins.NodePolicy(p.view.NodePolicyNow, nil)
	hostChosen := false
	for _, line := range p.allowed() {
		if !slices.Contains(p.view.NodePolicyNow, line) {
			args, details = append(args, "--add", line), details+"\nallow "+line
			if !slices.Contains(pinned, line) && strings.Contains(line, " RTMR0:") {
				hostChosen, details = true, details+"\n"+rtmr0Warning
			}
		} else if !slices.Contains(p.policy, line) {
			args, details = append(args, "--then-remove", line), details+"\nrevoke after the update "+line
		}
	}
	if details == "" {
		return // only a pending removal differs, and no statement cancels that alone
	}
	p.add(func(ctx context.Context) error {
		if hostChosen && p.yes && len(p.operatorKeys) > 0 {
			return errors.New("--yes does not sign an RTMR0 that a machine has reported. Review the plan without --yes, or list the policy in image.constraints")
		}
		return p.sign(ctx, args...)
	}, "sign a new node policy%s", details)
}

const rtmr0Warning = "WARNING: this RTMR0 comes from a machine. It covers the host's ACPI tables, which contain code. Sign only if you expect a new machine size or firmware"

func (p *plan) planJoinKey() {
	pending, _ := manageapi.Folder(p.Dir).Read(pendingJoinKey)
	switch {
	case p.spec.Moves == 0 && !p.view.Moves.Key.IsZero():
		p.add(func(ctx context.Context) error { return p.sign(ctx, "moves", "--withdraw") }, "sign the withdrawal of the join key")
	case p.spec.Moves > 0 && (p.newJoinKey || (pending != nil && keyID(pending) != p.view.Moves.Key)):
		p.add(p.replaceJoinKey, "sign a new join key for %d moves, and send it to the nodes", p.spec.Moves)
	}
}

func (p *plan) planStarts(machines []*machine) {
	for _, m := range machines {
		if m.problem == nil && !m.serves() {
			p.add(func(ctx context.Context) error { return p.start(ctx, m) }, "configure and start %s at %s", m, m.Host)
		}
	}
}

// planRemovals removes only what the file no longer lists. A host can silence a node, so silence removes none.
func (p *plan) planRemovals() {
	for _, member := range p.view.Members {
		if p.spec.Nodes[member.Slot] == "" {
			p.add(func(ctx context.Context) error { return p.remove(ctx, member.Slot) }, "sign the removal of node %s", member.Slot)
		}
	}
}

// planRestarts gives machines a new image or new settings.
func (p *plan) planRestarts() (err error) {
	updates := slices.ContainsFunc(p.view.NodePolicyNow, func(line string) bool { return !slices.Contains(p.policy, line) })
	awaitsImage := func(m *machine) bool { return updates && errors.Is(m.problem, errUnmanaged) }
	degraded := slices.ContainsFunc(p.nodes, func(m *machine) bool { return m.problem != nil && !awaitsImage(m) })
	for _, m := range p.restartOrder() {
		var files map[string][]byte
		if m.serves() {
			if _, files, err = p.changesOf(m, p.view.Moves.Key); err != nil {
				return err
			}
		}
		hook, reason := p.spec.Hooks.Reboot, "reboot %s for its new "+names(files)
		if awaitsImage(m) || (m.serves() && p.checkCode(m, p.policy) != nil) {
			hook, reason = p.spec.Hooks.Replace, "restart %s with the new image"
		} else if len(files) == 0 {
			continue
		}
		switch {
		case !m.Functions && degraded, m.Functions && problemsOf(p.machines[len(p.nodes):]) != nil:
			p.Streams.Notice(fmt.Sprintf("%s needs a restart, which must wait until the other machines are healthy", m))
		case !m.Functions && len(p.nodes) < 3:
			m.problem = errors.New("it needs a restart, which would break the quorum. Add nodes until there are three")
		default:
			p.add(func(ctx context.Context) error { return p.restart(ctx, m, hook) }, reason+", by %s", m, cmp.Or(hook, "hand"))
		}
	}
	if updates && !degraded && len(p.nodes) >= 3 && !slices.ContainsFunc(p.nodes, p.joinsOutdated) {
		p.add(p.awaitRevocation, "wait until the cluster has revoked the old image")
	}
	return nil
}

// joinsOutdated reports whether a node joins with the old image, so that the next round must restart it.
func (p *plan) joinsOutdated(m *machine) bool {
	return m.problem == nil && !m.serves() && m.runs(p.policy) != nil
}
