package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// The remarks in this file follow from a statement and the cluster's state, and not from the command that has drafted the
// statement. So its approvers see the same ones as its proposer.

// remark adds lines directly after the explanation of a statement about keys.
func (p *Plan) remark(lines ...string) {
	at := min(len(gate.ExplainStep(p.Parsed, p.InForce)), len(p.Says))
	p.Says = slices.Insert(slices.Clone(p.Says), at, lines...)
}

// remarkOnVersions describes what it means to create a key version, or to enable old ones.
func (p *Plan) remarkOnVersions(ctx context.Context, v *connect.View) error {
	st := p.Parsed
	if st.Kind == govern.EnableKeys {
		p.remark("a revoked build that has had one of these versions can FORGE data under it, until you disable it again")
	}
	if st.Kind != govern.RotateKeys || st.Counter <= p.Current.Counter {
		return nil
	}
	says := []string{
		fmt.Sprintf("programs of 'claviger run' keep their version; "+
			"only after a program has re-encrypted its data (see docs/how-to/rotation.md), give it --key NAME=FILE,version=%d,record=PATH", st.Counter),
		"encrypted disks KEEP THEIR KEY, which a revoked build may know, until you copy them: see docs/how-to/guests.md#move-to-a-new-disk",
	}
	if st.Generation > 0 && st.Generation < v.Now.Generation {
		says = append(says, fmt.Sprintf("it keeps a root from before the recovery. If the share holders have changed "+
			"and no rotation was lost, 'key rotate --generation %d' takes the newest root", v.Now.Generation))
	}
	p.remark(says...)

	loss, err := gate.OpenLoss(ctx, v, p.Current.ID)
	if loss.To > 0 { // a loss awaits repair
		const format = "after this rotation, the cluster refuses new key names without version=, and new function " +
			"projects without data, because a recovery may have lost their records. If every workload has started and used its keys since then, " +
			"the approvers end that with: claviger repair %s --all-started%s --key …"
		p.warn(gate.Warning{Code: gate.WarnRepairUnfinished, Text: fmt.Sprintf(format, p.Current.Name, v.SameCluster)})
	}
	return err
}

// changesRoot reports whether the statement is a rotation that gives an existing key version another root.
func (p *Plan) changesRoot() bool {
	st := p.Parsed
	return st.Kind == govern.RotateKeys && st.Generation > 0 && st.Counter <= p.Current.Counter && st.Generation != p.Current.RootOf(st.Counter)
}

// remarkOnHolders names the holders whose keys a statement takes away or changes. Only an approver can read them. Without a key,
// the plan still says where to find them.
func (s *Session) remarkOnHolders(ctx context.Context, p *Plan) {
	st := p.Parsed
	affectsHolders := st.Kind == govern.DisableKeys || st.Kind == govern.RetireKeys || p.changesRoot()
	if !affectsHolders || !s.reader.canReadKeyTwice() {
		return
	}
	usage, err := s.reader.Usage(ctx, p.Current, nil)
	if err != nil {
		p.warn(gate.Warning{Code: gate.WarnLosesIncomplete, Text: "cannot list the holders that this affects: " + err.Error()})
		return
	}
	var says []string
	switch st.Kind {
	case govern.DisableKeys:
		says = describeStops(st, p.Current, usage.Holders)
	case govern.RetireKeys:
		for _, need := range stillNeededBy(st, p.Current, usage.Holders) {
			says = append(says, "still needed by "+need)
		}
	default:
		for _, name := range mayUseVersion(st.Counter, usage.Holders) {
			says = append(says, "may CHANGE the key of "+name)
		}
	}
	p.remark(says...)
}

// takesKeyOf reports whether a statement that disables or retires versions affects a holder that is not a backup.
func takesKeyOf(st *govern.Statement, p *api.Policy, h *api.PolicyHolder) bool {
	return h.Counter > p.Retired && h.Counter <= st.Counter && h.Kind != api.HolderBackup
}

func describeStops(st *govern.Statement, p *api.Policy, holders []api.PolicyHolder) (says []string) {
	for _, h := range holders {
		if takesKeyOf(st, p, &h) {
			says = append(says, fmt.Sprintf("STOPS %s:%s, which may need version %d", h.Kind, h.Name, h.Counter))
		}
		if h.Counter > st.Counter && isSharedByCopies(&h) {
			const format = "MAY STOP a guest of 0.12.0 or earlier: all copies share %s:%s, so one may still need version %d"
			says = append(says, fmt.Sprintf(format, h.Kind, h.Name, st.Counter))
		}
	}
	if slices.ContainsFunc(holders, func(h api.PolicyHolder) bool { return h.Kind == api.HolderDisk && takesKeyOf(st, p, &h) }) {
		says = append(says, "a disk that you have copied is meant to stop; the inventory lists its copy under a later version")
	}
	return says
}

func stillNeededBy(st *govern.Statement, p *api.Policy, holders []api.PolicyHolder) (needs []string) {
	for _, h := range holders {
		if takesKeyOf(st, p, &h) {
			needs = append(needs, fmt.Sprintf("%s:%s (version %d)", h.Kind, h.Name, h.Counter))
		}
	}
	return needs
}

func mayUseVersion(counter uint64, holders []api.PolicyHolder) (names []string) {
	for _, h := range holders {
		mayUseLaterVersions := h.Kind == api.HolderNamed || h.Kind == api.HolderBuild
		mayUseIt := h.Counter == counter || (h.Counter < counter && mayUseLaterVersions)
		if mayUseIt && h.Kind != api.HolderAsked {
			names = append(names, h.Kind+":"+h.Name)
		}
	}
	return names
}
