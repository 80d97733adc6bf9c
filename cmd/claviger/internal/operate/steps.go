package operate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// deliverTo verifies a machine, and sends the files that need no restart.
func (a *applier) deliverTo(ctx context.Context, to clusterspec.Machine, nodePolicy []string, joinKey api.ID) error {
	m := a.inspect(ctx, to, manageapi.Admin)
	if err := a.checkCode(m, nodePolicy); err != nil {
		return err
	}
	// A key is revoked only over a connection with one that stays. So the old key first adds the new one.
	if old := publicKey(m.key); a.access.RoleOf(old) != manageapi.Admin {
		id, _ := api.ParseID(old)
		both := append(slices.DeleteFunc(slices.Clone(a.access), func(g manageapi.Grant) bool { return g.Key == id }), manageapi.Grant{Role: manageapi.Admin, Key: id})
		if err := m.remote.Stage(ctx, manageapi.Stage{Holder: a.lease.holder, Files: map[string][]byte{manageapi.AccessFile: both.Marshal()}}); err != nil {
			return err
		}
		m = a.inspect(ctx, to, manageapi.Admin)
		if err := a.checkCode(m, nodePolicy); err != nil {
			return err
		}
	}
	stage, _, err := a.changesOf(m, joinKey)
	if err != nil {
		return err
	}
	stage.Holder = a.lease.holder
	return m.remote.Stage(ctx, stage)
}

// refresh reads the cluster after a change, and updates the folder.
func (p *plan) refresh(ctx context.Context) error {
	view, err := p.readCluster(ctx)
	if err != nil {
		return err
	}
	p.view = view
	return p.writeFolder(p.view)
}

func (p *plan) replaceJoinKey(ctx context.Context) error {
	if !p.has(pendingJoinKey) {
		_, secret := cluster.NewKey()
		if err := clusterspec.Write(p.Dir, pendingJoinKey, []byte(secret)); err != nil {
			return err
		}
	}
	key, err := cluster.ReadOperator(p.Streams, p.path(pendingJoinKey))
	if err == nil {
		err = p.sign(ctx, "moves", "--by", fmt.Sprintf("%x", key.Public()), "--allow", fmt.Sprint(p.spec.Moves))
	}
	p.newJoinKey = false
	for _, m := range p.nodes {
		if err == nil && m.serves() {
			err = p.deliverTo(ctx, m.Machine, p.allowed(), p.view.Moves.Key)
		}
	}
	return err
}

func (p *plan) start(ctx context.Context, m *machine) (err error) {
	if m.Functions {
		err = m.remote.Call(ctx, manageapi.OrderPath, manageapi.Order{Start: manageapi.Waiting, TakeOver: p.TakeOver}, new(bool))
	} else {
		err = p.StartNode(ctx, m.key, m.Name)
	}
	if err == nil {
		err = p.deliverTo(ctx, m.Machine, p.allowed(), p.view.Moves.Key)
	}
	if err != nil {
		return err
	}
	if err := p.awaitReady(ctx, m.Machine); err != nil {
		return err
	}
	return p.refresh(ctx) // the folder must learn a new member's address while an old one still answers
}

// checkServing says why a machine is not ready.
func (m *machine) checkServing(ctx context.Context) error {
	if m.problem != nil {
		return m.problem
	}
	if !m.serves() {
		return fmt.Errorf("%s is %+.20q, and reports %+.1000q; see 'claviger cluster logs'", m, m.Status.State, m.Status.Problem)
	}
	return m.remote.Read(ctx, "/readyz", 0, 0, func(io.Reader) error { return nil })
}

// awaitReady waits until a machine serves. If a node needs a ticket, it signs one for the attested process at the node's address.
func (p *plan) awaitReady(ctx context.Context, described clusterspec.Machine) error {
	for {
		var ticket *api.WaitingNode
		err := p.poll(ctx, func() error {
			m := p.inspect(ctx, described, manageapi.Admin)
			reason := m.checkServing(ctx)
			if reason == nil || m.Functions || p.checkCode(m, p.allowed()) != nil {
				return reason
			}
			if view, err := p.readCluster(ctx); err == nil {
				if ticket = neededTicket(view, m); ticket != nil {
					return nil
				}
			}
			return reason
		})
		if err != nil || ticket == nil {
			return err
		}
		if err := p.sign(ctx, "join", "--slot", ticket.Slot, "--server", ticket.ServerID.String(), "--platform", ticket.PlatformID.String()); err != nil {
			return err
		}
	}
}

func neededTicket(view *clusterstatus.View, m *machine) *api.WaitingNode {
	for _, h := range view.Health {
		for _, w := range h.Node.Waiting {
			if w.Slot == m.Name && w.ServerID == m.Status.ServerID && w.ServerID != memberOf(view, m.Name).ServerID && !slices.Contains(view.Tickets, api.PendingTicket(w)) {
				return &w
			}
		}
	}
	return nil
}

// remove gives up a slot, once all described nodes have joined and a quorum of them is healthy.
func (p *plan) remove(ctx context.Context, slot string) error {
	if err := p.refresh(ctx); err != nil {
		return err
	}
	healthy := 0
	for _, m := range p.nodes {
		if !memberOf(p.view, m.Name).Voter {
			return errors.Join(fmt.Errorf("%s must join first", m), m.problem)
		}
		if votes(p.view, m.Name) {
			healthy++
		}
	}
	if 2*healthy <= len(p.nodes) {
		return fmt.Errorf("only %d of the %d remaining nodes are healthy, which is not a quorum", healthy, len(p.nodes))
	}
	leaving := memberOf(p.view, slot).ServerID
	if err := p.sign(ctx, "remove", slot); err != nil {
		return err
	}
	return p.poll(ctx, func() error {
		if err := p.refresh(ctx); err != nil || !slices.Contains(p.view.Voters, leaving) {
			return err
		}
		return errors.New("the node still votes")
	})
}

// mayStop is the decision of 'claviger cluster may-stop'.
func (s *site) mayStop(ctx context.Context, m *machine) error {
	if m.Functions {
		return nil
	}
	return s.connection().Believe(ctx, func(ctx context.Context, v *connect.View) error {
		view := clusterstatus.Status(ctx, v)
		if m.isSurvivor(view) {
			return checkSurvivorMayStop(view)
		}
		answer, err := clusterstatus.MayStop(view, m.Name, 1)
		if err == nil && !answer.May {
			err = fmt.Errorf("it must not stop now: %s", answer.Text)
		}
		return err
	})
}

func (p *plan) restart(ctx context.Context, m *machine, hook string) error {
	// 1. Without leases from a quorum, another run could stop a second node at the same time.
	if hasQuorum, err := p.lease.take(ctx); err != nil {
		return err
	} else if !hasQuorum && !slices.ContainsFunc(p.nodes, func(n *machine) bool { return errors.Is(n.problem, errUnmanaged) }) {
		return errors.New("too few nodes have granted the lease that excludes a second 'cluster apply'")
	}
	// 2. Only this machine gets the configuration now, so a bad one cannot spoil the next start of the others.
	if m = p.inspect(ctx, m.Machine, manageapi.Admin); m.problem != nil && !errors.Is(m.problem, errUnmanaged) {
		return m.problem
	}
	if p.checkCode(m, p.allowed()) == nil {
		_, files, err := p.changesOf(m, p.view.Moves.Key)
		if err != nil {
			return err
		}
		isCurrent := len(files) == 0 && p.checkCode(m, p.policy) == nil
		if isCurrent && !m.isSurvivor(p.view) { // it has restarted since the plan was made
			return nil
		}
		if err := m.remote.Stage(ctx, manageapi.Stage{Holder: p.lease.holder, Files: files}); err != nil {
			return err
		}
	}
	// 3. The quorum is checked last, so that the answer is fresh.
	said := false
	if err := p.poll(ctx, func() error {
		err := p.mayStop(ctx, m)
		if err != nil && !said {
			p.say("      waiting up to %s, because %v", p.Timeout, err)
			said = true
		}
		return err
	}); err != nil {
		return err
	}
	if err := p.runHook(ctx, hook, m); err != nil {
		return err
	}
	return p.awaitRestart(ctx, m)
}

// awaitRestart waits for another process than the old one, because a hook may return before the machine has stopped.
func (p *plan) awaitRestart(ctx context.Context, old *machine) error {
	var m *machine
	if err := p.poll(ctx, func() error {
		if m = p.inspect(ctx, old.Machine, manageapi.Admin); m.problem == nil && old.Attested != nil && m.Process == old.Process {
			return errors.New("the machine has not restarted")
		}
		return m.problem
	}); err != nil {
		return err
	}
	if err := p.checkCode(m, p.policy); err != nil {
		return fmt.Errorf("the machine has restarted, but not with the pinned image: %w", err)
	}
	if !m.obeys { // it has a new disk
		return p.start(ctx, m)
	}
	return p.awaitReady(ctx, m.Machine)
}

func (p *plan) awaitRevocation(ctx context.Context) error {
	return p.poll(ctx, func() error {
		if err := p.refresh(ctx); err != nil || len(p.view.NextNodePolicy) == 0 {
			return err
		}
		return errors.New("a member still needs the old image; see 'claviger cluster status'")
	})
}
