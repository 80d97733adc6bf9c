package cluster

import (
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// termsFlags say how the other nodes come back after a recovery.
type termsFlags struct {
	movesBy    string
	movesAllow uint64
	noMoves    bool
	machines   []string
}

func (f *termsFlags) register(flags *pflag.FlagSet) {
	flags.StringVar(&f.movesBy, "moves-by", "", "public `key` of the join key of the new epoch, as for 'claviger cluster moves --by'")
	flags.Uint64Var(&f.movesAllow, "moves-allow", 0, "`number` of moves that this key allows")
	flags.BoolVar(&f.noMoves, "no-moves", false, "continue without a join key, although the source has one")
	flags.StringArrayVar(&f.machines, "machine", nil, "assign a slot to a machine, as `slot=platform`; the node logs its platform id; may be repeated")
}

// terms returns the terms for a statement, or nil if the flags ask for none.
func (f *termsFlags) terms(st *api.RecoveryStatement, source *node.ArchiveReport, operators *api.Operators) (t *api.RecoveryTerms, err error) {
	t = &api.RecoveryTerms{Label: api.RecoveryTermsLabel, ClusterID: st.ClusterID, Epoch: st.Epoch, Enclave: st.Enclave}
	switch named := f.movesBy != "" || f.movesAllow != 0; {
	case named && f.noMoves:
		return nil, cli.Usagef("--no-moves cannot be combined with --moves-by or --moves-allow")
	case named:
		if t.Moves, err = parseAllowance("--moves-by", f.movesBy, "--moves-allow", f.movesAllow); err != nil {
			return nil, err
		}
		if operators.Has(t.Moves.Key[:]) {
			return nil, errOperatorAsJoinKey
		}
	case source.JoinKey != nil && !f.noMoves:
		return nil, cli.Usagef("a recovery revokes the join key, because entries that withdrew it or used it up may be lost. The source has one with %d moves left. "+
			"If you still trust it, add --moves-by %s --moves-allow %[1]d. Otherwise specify a new key, or add --no-moves", source.JoinKey.Allow, source.JoinKey.Key)
	}
	if t.Machines, err = parseMachines(f.machines); err != nil || (t.Moves.Key.IsZero() && len(t.Machines) == 0) {
		return nil, err
	}
	return t, nil
}

func parseMachines(flags []string) (list []api.SlotMachine, err error) {
	for _, text := range flags {
		slot, id, _ := strings.Cut(text, "=")
		platform, err := api.ParseID(id)
		if err != nil || platform.IsZero() || !api.ValidSlot(slot) {
			return nil, cli.Usagef("--machine %q: use the slot, '=', and the 64 hex digits of the platform from the log of its node", text)
		}
		if slices.ContainsFunc(list, func(m api.SlotMachine) bool { return m.Slot == slot || m.PlatformID == platform }) {
			return nil, cli.Usagef("--machine %q: specify each slot and each platform once", text)
		}
		list = append(list, api.SlotMachine{Slot: slot, PlatformID: platform})
	}
	slices.SortFunc(list, func(a, b api.SlotMachine) int { return strings.Compare(a.Slot, b.Slot) })
	return list, nil
}

func writeTerms(table cli.Rows, t *api.RecoveryTerms) {
	if !t.Moves.Key.IsZero() {
		table.Add("JOIN KEY", "%s may reschedule nodes to other machines, %d times in total", t.Moves.Key, t.Moves.Allow)
	}
	for _, m := range t.Machines {
		table.Add("MACHINE", "slot %s belongs to platform %s", m.Slot, m.PlatformID)
	}
}
