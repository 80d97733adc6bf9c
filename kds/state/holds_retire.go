package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// ErrNeeded refuses the retirement of keys that somebody still needs.
var ErrNeeded = errors.New("state: the keys are still needed")

// Need is a holder of a policy's keys with the version that it needs.
type Need struct {
	Holder              api.Holder
	Generation, Counter uint64
	Use                 *Use // of one build of the kind api.HolderBuild; read only
}

// Prevents reports whether the holder prevents the retirement of its counter.
func (n *Need) Prevents() bool { return n.Holder.Kind != api.HolderBackup }

// Needs returns the holders of a policy, the oldest counter first. There are none below LevelHolds.
func (m *Machine) Needs(p *Policy) []Need { return m.frozenData().needs(p) }

func (d *data) needs(p *Policy) []Need {
	if d.level < LevelHolds {
		return nil
	}
	var list []Need
	for r := range d.holds.of(p.ID, "") {
		list = append(list, Need{Holder: api.Holder{Kind: r.Kind, Name: r.Name}, Generation: r.Hold.Generation, Counter: r.Hold.Counter})
	}
	list = append(list, d.holds.unrecorded(p)...)
	slices.SortStableFunc(list, func(a, b Need) int { return cmp.Compare(a.Counter, b.Counter) })
	return list
}

// namedInRefusal is how many holders a refusal names.
const namedInRefusal = 20

// mayRetire returns nil if nobody needs the keys that a statement retires, or if its approvers have given these holders up.
func (d *data) mayRetire(p *Policy, s *govern.Statement) error {
	if d.level < LevelHolds || s.LoseDataUnsafe {
		return nil
	}
	var names []string
	gone := strings.Fields(s.Gone)
	for _, n := range d.needs(p) {
		if n.Counter > p.Retired && n.Counter <= s.Counter && n.Prevents() && !slices.Contains(gone, n.Holder.String()) {
			names = append(names, fmt.Sprintf("%s (counter %d)", n.Holder, n.Counter))
		}
	}
	if len(names) > namedInRefusal {
		names = append(names[:namedInRefusal], fmt.Sprintf("%d more", len(names)-namedInRefusal))
	}
	if len(names) > 0 {
		return fmt.Errorf("%w by %s. Move them to the newest version; 'claviger key retire --help' says how", ErrNeeded, strings.Join(names, ", "))
	}
	m, err := api.ParseManifest(d.manifest)
	if err != nil {
		return err
	}
	binding, err := derive.Registers(derive.RealmOf(m.Root.Simulated, false), derive.Policy(p.ID))
	if err == nil && !d.holdsConfirmed(binding, true) {
		err = fmt.Errorf("%w, perhaps: a recovery has lost entries, which may have named holders. Start all users of the policy, then confirm with 'claviger policy registers'", ErrNeeded)
	}
	return err
}

// retire forgets the holders that end with a retirement. A program stays, so that its name gets a refusal and never another key. So
// does a store, unless the approvers say that it is gone.
func (s *holds) retire(policy [32]byte, st *govern.Statement) {
	gone := strings.Fields(st.Gone)
	for r := range s.of(policy, "") {
		stays := r.Kind == api.HolderProgram || r.Kind == api.HolderStore && !slices.Contains(gone, r.Kind+":"+r.Name)
		if r.Hold.Counter <= st.Counter && !stays {
			s.remove(r)
		}
	}
}
