package policy

import (
	"context"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// explainRetirement says in words what the text of a retirement does.
func explainRetirement(st *govern.Statement) []string {
	says := []string{fmt.Sprintf("NOBODY gets keys of counter %d or before any more: what they protect is lost", st.Counter)}
	if st.LoseDataUnsafe {
		says = append(says, "LOSES THE DATA of every store, disk and program that still needs these keys")
	}
	for _, holder := range strings.Fields(st.Gone) {
		says = append(says, holder+" is gone for good: if it still has data, that is LOST")
	}
	return says
}

// retirementEffects asks the cluster what a retirement would do now. Other statements have no such effects.
func retirementEffects(ctx context.Context, v *connect.View, st *govern.Statement) (says []string, err error) {
	if st.Kind != govern.RetireKeys {
		return nil, nil
	}
	now, err := v.Client.Versions(ctx, api.VersionsRequest{Constraint: "POLICY:" + st.Policy.String(), Retire: st.Counter})
	if err != nil {
		return nil, err
	}
	r := now.Retirement
	if r == nil {
		return []string{"the cluster does NOT KNOW who needs these keys: it records that once all of its nodes are updated"}, nil
	}
	inventory := "see 'claviger key inventory " + st.Name + "'"
	switch {
	case r.Holders > 0 && st.GivesUpHolders():
		says = append(says, fmt.Sprintf("holders that still need these keys: %d; %s", r.Holders, inventory))
	case r.Holders > 0:
		says = append(says, fmt.Sprintf("holders that still need these keys: %d, so the cluster REFUSES this; %s", r.Holders, inventory))
	}
	for _, name := range r.Backups {
		says = append(says, "ENDS backup "+name)
	}
	if r.MoreBackups > 0 {
		says = append(says, fmt.Sprintf("ENDS %d more backups", r.MoreBackups))
	}
	return append(says, fmt.Sprintf("every other backup or copy of a disk under counter %d or before ends, too", st.Counter)), nil
}

// holderText is the line of a holder in the inventory.
func holderText(h *api.PolicyHolder) string {
	name := api.Holder{Kind: h.Kind, Name: h.Name}
	switch {
	case h.Kind == api.HolderBuild && h.Name == api.EarlierBuilds:
		return fmt.Sprintf("may be needed by %s: users of keys from before the cluster's records", name)
	case h.Build != nil:
		return fmt.Sprintf("may be needed by %s, %s, which does not say what it needs", name, cluster.BuildText(*h.Build))
	case h.Kind == api.HolderBackup:
		return fmt.Sprintf("opens %s", name)
	}
	return fmt.Sprintf("needed by %s, version %d.%d", name, h.Generation, h.Counter)
}
