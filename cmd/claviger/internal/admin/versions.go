package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// KeyVersion describes one version of a policy's keys.
type KeyVersion struct {
	Counter uint64          `json:"counter"`
	State   string          `json:"state"`          // current, old, disabled or retired
	Root    uint64          `json:"root,omitempty"` // the generation of its root, if that is not the first
	Since   *time.Time      `json:"since,omitempty"`
	Used    []api.PolicyUse `json:"used,omitempty"`

	Holders []api.PolicyHolder `json:"holders,omitempty"` // the stores, disks and programs that need this version
}

// maxListedVersions is the number of newest key versions that are always listed. Older versions are listed too, unless
// they are retired.
const maxListedVersions = 100

// VersionsOf lists the versions of a policy's keys, oldest first, with their holders and uses.
func VersionsOf(p *api.Policy, events []govern.Event, usage *api.Usage) []KeyVersion {
	list := []KeyVersion{}
	first := uint64(1)
	if p.Counter > maxListedVersions {
		firstOfNewest := p.Counter - maxListedVersions + 1
		firstUnretired := p.Retired + 1
		first = min(firstOfNewest, firstUnretired)
	}
	for n := first; n <= p.Counter; n++ {
		v := KeyVersion{Counter: n, State: "old"}
		switch {
		case n == p.Counter:
			v.State = "current"
		case n <= p.Retired:
			v.State = "retired"
		case n <= p.Disabled:
			v.State = "disabled"
		}
		if root := p.RootOf(n); root > api.FirstGeneration {
			v.Root = root
		}
		for i, e := range events {
			if (e.Kind == govern.RotateKeys && e.Counter == n) || (e.Kind == govern.Create && n == 1) {
				v.Since = &p.Steps[i].Time // events and p.Steps correspond by index
			}
		}
		for _, h := range usage.Holders {
			if h.Counter == n {
				v.Holders = append(v.Holders, h)
			}
		}
		for _, u := range usage.Uses {
			if u.Counter == n {
				v.Used = append(v.Used, u)
			}
		}
		slices.SortStableFunc(v.Used, func(a, b api.PolicyUse) int { return cmp.Compare(b.Day, a.Day) })
		list = append(list, v)
	}
	return list
}

// WithBuildName appends to a line of the inventory the name that the policy has, or has had, for a build. b may be nil.
func WithBuildName(line string, b *api.Build, h buildmatch.History) string {
	if b == nil {
		return line
	}
	standing := h.StandingOf(buildmatch.OfUsage(*b), nil)
	switch {
	case standing.Name == "" || standing.Label() != standing.Name:
		return line
	case standing.Status == buildmatch.Revoked:
		return line + " (" + standing.Name + ", revoked)"
	}
	return line + " (" + standing.Name + ")"
}

// Inventory lists the holders that need a policy's keys, and the builds that have obtained its keys, secrets or certificates.
type Inventory struct {
	Versions    []versionLines  `json:"versions"`
	MoreHolders uint64          `json:"more_holders,omitempty"`
	Uses        []api.PolicyUse `json:"uses"`
}

// versionLines is one version of a policy's keys, with a line for each holder.
type versionLines struct {
	Counter uint64   `json:"counter"`
	State   string   `json:"state"`
	Holders []string `json:"holders"`
}

// Inventory fetches the information that 'claviger key inventory' shows.
func (r *Reader) Inventory(ctx context.Context, p *api.Policy) (*Inventory, error) {
	u, err := r.Usage(ctx, p, nil)
	if err != nil {
		return nil, err
	}
	events, err := govern.Trace(p)
	if err != nil {
		return nil, err
	}
	names := buildmatch.History{Policy: p, Events: events}
	all := &Inventory{MoreHolders: u.MoreHolders, Uses: append([]api.PolicyUse{}, u.Uses...)}
	for _, v := range VersionsOf(p, nil, u.Usage) {
		lines := versionLines{Counter: v.Counter, State: v.State, Holders: []string{}}
		for i := range v.Holders {
			lines.Holders = append(lines.Holders, WithBuildName(HolderText(&v.Holders[i]), v.Holders[i].Build, names))
		}
		all.Versions = append(all.Versions, lines)
	}
	return all, nil
}
