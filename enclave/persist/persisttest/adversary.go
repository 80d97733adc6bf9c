package persisttest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
)

// Pieces are the pages and heads of a store, under names that are stable across its versions.
type Pieces map[string][]byte

// Host gives an attacker full control over the stored data of one store.
type Host interface {
	// Pieces returns a copy of the stored data.
	Pieces() (Pieces, error)
	// SetPieces replaces all stored data.
	SetPieces(Pieces) error
}

// Typed are the errors that an attack may lead to.
var Typed = []error{
	persist.ErrCorrupt, persist.ErrRolledBack, persist.ErrWrongKey, persist.ErrNotFound, persist.ErrConflict, persist.ErrGone,
	persist.ErrOutcome, persist.ErrFailed,
}

// Outcome counts attacks.
type Outcome struct {
	Refused  int // with a typed error
	Harmless int // the store returned its newest contents and accepted a write
}

// Attack makes some commits to a store, and then opens each state that a host can assemble from the data that it has
// seen: each earlier state, mixtures of the newest with an earlier one up to a number of pieces, and states with missing,
// truncated, changed, swapped or duplicated pieces. The store must either fail or return its newest contents. Otherwise the
// error names the attack. Register in options must be a *Register, which the host cannot reach.
func Attack(ctx context.Context, host Host, o persist.Options, commits, mixed int) (Outcome, error) {
	a := &attacker{host: host, options: o, register: o.Register.(*Register)}
	if err := a.live(ctx, commits); err != nil {
		return a.outcome, err
	}
	newest := a.past[len(a.past)-1]
	for i, old := range a.past[:len(a.past)-1] {
		if err := a.show(ctx, fmt.Sprintf("all of state %d", i), old); err != nil {
			return a.outcome, err
		}
		if err := a.mix(ctx, i, old, newest, mixed); err != nil {
			return a.outcome, err
		}
	}
	return a.outcome, a.damage(ctx, newest)
}

type attacker struct {
	host     Host
	options  persist.Options
	register *Register
	past     []Pieces
	want     string
	outcome  Outcome
}

// live creates a store, and records what the host sees after each commit.
func (a *attacker) live(ctx context.Context, commits int) error {
	m, err := persist.Create(ctx, a.options)
	if err != nil {
		return err
	}
	defer m.Close()
	for i := range commits {
		pieces, err := a.host.Pieces()
		if err != nil {
			return err
		}
		a.past = append(a.past, pieces)
		err = m.Update(ctx, func(tx *persist.Tx) error {
			return errors.Join(tx.Put([]byte("balance"), fmt.Appendf(nil, "%d", 100-i)), tx.Put(fmt.Appendf(nil, "large/%d", i%3), large(i)),
				tx.Delete(fmt.Appendf(nil, "large/%d", (i+1)%3)))
		})
		if err != nil {
			return err
		}
	}
	pieces, err := a.host.Pieces()
	a.past = append(a.past, pieces)
	if err != nil {
		return err
	}
	a.want, err = everything(ctx, m)
	return err
}

func large(i int) []byte { return []byte(strings.Repeat(string(rune('a'+i%26)), 5000)) }

func everything(ctx context.Context, m *persist.Map) (string, error) {
	var s strings.Builder
	err := m.View(ctx, func(tx *persist.Tx) error {
		for k, v := range tx.Scan(nil, nil) {
			fmt.Fprintf(&s, "%s=%s;", k, v)
		}
		return nil
	})
	return s.String(), err
}

// show opens the store with the given pieces, and checks the outcome.
func (a *attacker) show(ctx context.Context, what string, p Pieces) error {
	if err := a.host.SetPieces(p); err != nil {
		return err
	}
	o, register := a.options, a.register.clone()
	o.Register = register
	got, err := a.use(ctx, o)
	switch {
	case err == nil && got == a.want:
		a.outcome.Harmless++
	case err == nil:
		return fmt.Errorf("%s: the store is taken for the newest and has %.60q, want %.60q", what, got, a.want)
	case !slices.ContainsFunc(Typed, func(t error) bool { return errors.Is(err, t) }):
		return fmt.Errorf("%s: an error without a type: %w", what, err)
	default:
		a.outcome.Refused++
	}
	return nil
}

// use reads all of a store, writes to it, and reads it again.
func (a *attacker) use(ctx context.Context, o persist.Options) (string, error) {
	o.Cache = persist.NewCache(persist.DefaultCache) // nothing is remembered from before
	m, err := persist.Open(ctx, o)
	if err != nil {
		return "", err
	}
	defer m.Close()
	got, err := everything(ctx, m)
	if err != nil || got != a.want {
		return got, err
	}
	if err := m.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte("~"), nil) }); err != nil {
		return "", err
	}
	after, err := everything(ctx, m)
	if err == nil && after != got+"~=;" {
		return after, nil
	}
	return got, err
}

// mix opens the newest state with some pieces replaced by those of an earlier state. It tries all combinations if there are few
// pieces, and otherwise one and two pieces at a time.
func (a *attacker) mix(ctx context.Context, i int, old, newest Pieces, most int) error {
	var differ []string
	for name := range newest {
		if string(old[name]) != string(newest[name]) {
			differ = append(differ, name)
		}
	}
	for name := range old {
		if _, there := newest[name]; !there {
			differ = append(differ, name)
		}
	}
	slices.Sort(differ)
	try := func(names ...string) error {
		p := maps.Clone(newest)
		for _, name := range names {
			if p[name] = old[name]; p[name] == nil {
				delete(p, name)
			}
		}
		return a.show(ctx, fmt.Sprintf("%q of state %d", names, i), p)
	}
	if len(differ) <= most {
		for set := range 1 << len(differ) {
			var names []string
			for j, name := range differ {
				if set>>j&1 == 1 {
					names = append(names, name)
				}
			}
			if err := try(names...); err != nil {
				return err
			}
		}
		return nil
	}
	for j, name := range differ {
		for _, other := range differ[j:] {
			if err := try(name, other); err != nil {
				return err
			}
		}
	}
	return nil
}

// damage removes, truncates, changes and swaps pieces.
func (a *attacker) damage(ctx context.Context, newest Pieces) error {
	names := slices.Sorted(maps.Keys(newest))
	for i, name := range names {
		piece := newest[name]
		for what, with := range map[string][]byte{
			"missing": nil, "empty": {}, "cut": piece[:len(piece)/2], "zeros": make([]byte, len(piece)), "twice": append(slices.Clone(piece), piece...),
			"the first byte changed": flip(piece, 0), "the last byte changed": flip(piece, len(piece)-1), "a byte in the middle changed": flip(piece, len(piece)/2),
		} {
			p := maps.Clone(newest)
			if p[name] = with; with == nil {
				delete(p, name)
			}
			if err := a.show(ctx, name+" "+what, p); err != nil {
				return err
			}
		}
		for _, other := range names[i+1:] {
			p := maps.Clone(newest)
			p[name], p[other] = p[other], p[name]
			if err := a.show(ctx, name+" and "+other+" exchanged", p); err != nil {
				return err
			}
		}
	}
	return nil
}

func flip(b []byte, at int) []byte {
	b = slices.Clone(b)
	if len(b) > 0 {
		b[at] ^= 1
	}
	return b
}

const pagePiece = 4096

// FilesHost is a host with the files of one store.
type FilesHost struct {
	Files *Files
	Name  string // of the store
}

// Pieces implements Host: a piece is a page of the store's file.
func (h *FilesHost) Pieces() (Pieces, error) {
	p := Pieces{}
	data := h.Files.Bytes(h.Name + ".a")
	for at := 0; at < len(data); at += pagePiece {
		p[fmt.Sprintf("page %03d", at/pagePiece)] = slices.Clone(data[at:min(at+pagePiece, len(data))])
	}
	return p, nil
}

// SetPieces implements Host.
func (h *FilesHost) SetPieces(p Pieces) error {
	for _, name := range h.Files.Names() {
		h.Files.Set(name, nil)
	}
	h.Files.unlock()
	data := []byte{}
	for _, name := range slices.Sorted(maps.Keys(p)) {
		data = append(data, p[name]...)
	}
	h.Files.Set(h.Name+".a", data)
	return nil
}

// TableHost is a host with a table in memory.
type TableHost struct {
	Table *Table
	Name  string
}

// Pieces implements Host: a piece is a head or a page.
func (h *TableHost) Pieces() (Pieces, error) {
	h.Table.mu.Lock()
	defer h.Table.mu.Unlock()
	r, p := h.Table.rows(h.Name), Pieces{}
	for i, head := range r.heads {
		p[fmt.Sprintf("head %03d", i+1)] = slices.Clone(head)
	}
	for id, page := range r.pages {
		p[fmt.Sprintf("page %x", id)] = slices.Clone(page)
	}
	return p, nil
}

// SetPieces implements Host.
func (h *TableHost) SetPieces(p Pieces) error {
	h.Table.mu.Lock()
	defer h.Table.mu.Unlock()
	r := &rows{pages: map[persist.PageID][]byte{}}
	for _, name := range slices.Sorted(maps.Keys(p)) {
		var id []byte
		if _, err := fmt.Sscanf(name, "page %x", &id); err == nil {
			r.pages[persist.PageID(id)] = p[name]
		} else {
			r.heads = append(r.heads, p[name])
		}
	}
	h.Table.stores = map[string]*rows{h.Name: r}
	return nil
}
