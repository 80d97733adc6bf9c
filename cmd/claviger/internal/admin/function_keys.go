package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// functionKeysIn returns the names of the function projects' keys that a statement moves to another version. A statement that
// only repeats a move which a recovery has lost does not count.
func functionKeysIn(st *govern.Statement) (names []string) {
	if st.Kind != govern.MoveHolders || st.Repeats > 0 {
		return nil
	}
	for holder := range strings.FieldsSeq(st.Holders) {
		name, isProgram := strings.CutPrefix(holder, api.HolderProgram+":")
		ofFunctions := strings.HasPrefix(name, "functions/project/") || strings.HasPrefix(name, "functions/code/")
		if isProgram && ofFunctions {
			names = append(names, name)
		}
	}
	return names
}

// CheckFunctionKeys refuses to move a key of a function project to another version, unless a workload has reported that it was
// refused that key, or the move undoes an earlier one. Function hosts keep copies of these keys, so a host with a copy and a
// host that derives the key again would disagree. The cluster enforces the same rule, but suspends it after a recovery has
// lost entries.
func CheckFunctionKeys(st *govern.Statement, holders []api.PolicyHolder) error {
	for _, name := range functionKeysIn(st) {
		justifiesMove := func(h api.PolicyHolder) bool {
			if h.Kind == api.HolderProgram {
				return h.Name == name && h.MovedFrom == st.Counter
			}
			return h.Wanted != nil && RefusedKeyName(&h) == name
		}
		if !slices.ContainsFunc(holders, justifiesMove) {
			return fmt.Errorf("nothing was signed: program:%s is a function key, and cannot change its version because function hosts keep copies.\n"+
				"Keep its version enabled while the project is in use. If a recovery has lost an earlier move, 'claviger repair' repeats it", name)
		}
	}
	return nil
}

// RefusedKeyName returns the name of the key that a workload was refused. The cluster lists such a workload as a holder of
// the kind api.HolderAsked, with the name KEY@ASKER.
func RefusedKeyName(h *api.PolicyHolder) string {
	return h.Name[:max(0, strings.LastIndexByte(h.Name, '@'))]
}

// checkFunctionKeys fetches the policy's holders and calls CheckFunctionKeys. Only an approver can read the holders, so without
// a key it only adds a warning.
func (s *Session) checkFunctionKeys(ctx context.Context, p *Plan) error {
	st := p.Parsed
	if len(functionKeysIn(st)) == 0 {
		return nil
	}
	if len(s.keys) == 0 {
		p.Warnings.Addf(gate.WarnKeysChange, "moving a function key can give its project two different keys, because function hosts keep copies. "+
			"Sign this only if a function host was refused that key. With --key, the command checks that")
		return nil
	}
	holders, err := s.Holders(ctx, st.Policy.String())
	if err != nil {
		return err
	}
	return CheckFunctionKeys(st, holders)
}
