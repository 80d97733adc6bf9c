package operate

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// isListed reports whether cluster.yaml has a node at a member's address.
func (a *applier) isListed(member api.Member) bool {
	return slices.ContainsFunc(a.spec.KeyNodes(), func(m clusterspec.Machine) bool { return m.API() == member.APIAddr })
}

// planLeavingMembers revokes management keys on the members that cluster.yaml no longer lists. They keep their votes until the
// operators have signed their removal, and no later run will contact them. A failure is only a warning. Otherwise a machine
// with a broken disk, or its host, could block its own removal.
func (p *plan) planLeavingMembers(ctx context.Context) {
	var leaving []clusterspec.Machine
	for _, member := range p.view.Members {
		host, port := clusterspec.SplitAddress(member.APIAddr, 0)
		if host != "" && !p.isListed(member) && slices.Contains(p.view.Answering, member.Slot) {
			peerPort := port - clusterspec.APIAbove // the API port is at this offset above the peer port
			leaving = append(leaving, clusterspec.Machine{Name: member.Slot, Host: host, Port: peerPort})
		}
	}
	var steps []step
	for _, revocation := range p.planRevocations(p.probeAll(ctx, leaving)) {
		steps = append(steps, step{text: revocation.text, run: func(ctx context.Context) error {
			if err := revocation.run(ctx); err != nil && ctx.Err() == nil {
				p.Streams.Notice(fmt.Sprintf("WARNING: failed to %s: %v. That machine may accept the revoked keys until you destroy it",
					revocation.title(), err))
			}
			return ctx.Err()
		}})
	}
	p.steps = append(steps, p.steps...)
}

// adviseOnOldMachines says what to do with the machines of the members that leave. It says nothing about a member from before a
// recovery, because that machine's disk may have writes that the recovery has lost.
func (p *plan) adviseOnOldMachines() {
	for _, member := range p.view.Members {
		fromBeforeRecovery := member.Admitted == 0 // no entry in this epoch's log has admitted it
		if fromBeforeRecovery || p.isListed(member) {
			continue
		}
		advice := fmt.Sprintf("node %s leaves the machine at %s. Unless that machine has only got a new address, destroy it and its disk "+
			"once this command reports that the cluster matches. It will receive no more revocations of management keys, and it has the wrapped root secrets",
			member.Slot, member.APIAddr)
		if p.spec.Moves > 0 {
			advice += ". It also has the join key: if you cannot destroy it, or distrust its host, then apply with --new-join-key"
		}
		p.Streams.Notice(advice)
	}
}

// warnOfLeavingEndpoints names the addresses that this run takes out of cluster.json.
func (a *applier) warnOfLeavingEndpoints() error {
	file, err := clusterfile.Read(a.path(manageapi.ClusterFile))
	if err != nil {
		return err
	}
	leaving := slices.DeleteFunc(file.Endpoints, func(address string) bool { return a.isListed(api.Member{APIAddr: address}) })
	if len(leaving) > 0 {
		a.Streams.Notice(fmt.Sprintf("WARNING: %s will no longer list %s. %s", manageapi.ClusterFile, strings.Join(leaving, ", "), clusterspec.GuestsKeepAddresses))
	}
	return nil
}
