package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// AcceptAllHelp says what the flag is for, in both commands that have it.
const AcceptAllHelp = "accept all stores of a restored backup with one statement: `file` of the backup, or its manifest backup.json"

// Behind is a store of a backup that has changed since.
type Behind struct {
	Register string `json:"register"`
	Version  uint64 `json:"version"` // that the register holds now
	Lost     uint64 `json:"lost"`    // versions since the backup; 0 if the register holds another history
	// Newer means that the backup is ahead of the register, because a recovery has lost entries.
	Newer bool `json:"newer,omitempty"`

	state api.ID
}

// asksAtOnce is how many registers are asked for at a time.
const asksAtOnce = 64

// AllowForStores makes the default of --timeout longer: the cluster is asked about each store of a backup.
func AllowForStores(cmd *cobra.Command, f *connect.Flags, m *backup.Manifest) {
	if !cmd.Flags().Changed("timeout") {
		f.Timeout += time.Duration(len(m.Stores)/100) * time.Second
	}
}

// Compare wants the signature of the enclave that made a backup, and returns the stores that have changed since, in the order of their registers.
func Compare(ctx context.Context, v *connect.View, m *backup.Manifest) ([]Behind, error) {
	if m.Cluster != v.Now.ClusterID {
		return nil, fmt.Errorf("the backup belongs to cluster %s, but this is cluster %s", m.Cluster, v.Now.ClusterID)
	}
	oldest := m.KeyRequest()
	oldest.Version.Counter = m.OldestKey()
	key, err := v.Client.PublicKey(ctx, oldest)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return nil, fmt.Errorf("the backup cannot be opened, because the cluster does not release key version %d: %w", m.OldestKey(), err)
	}
	if err == nil && oldest != m.KeyRequest() {
		key, err = v.Client.PublicKey(ctx, m.KeyRequest())
	}
	if err != nil {
		return nil, fmt.Errorf("asking for the key that signs backups of %s: %w", m.Constraint, connect.Unreached(err))
	}
	if err := m.Verify(key.PublicKey); err != nil {
		return nil, err
	}
	now := make([]api.RegisterCount, len(m.Stores))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(asksAtOnce)
	for i := range m.Stores {
		if m.Stores[i].Register == "" {
			continue
		}
		ask := api.RegisterCountRequest{Constraint: m.Constraint, Name: m.Stores[i].Register}
		if v.Now.Level >= state.LevelQuotas { // nodes of before do not know the question, and accept no lists
			ask.State = m.Stores[i].State
		}
		group.Go(func() (err error) {
			now[i], err = v.Client.CountRegisters(ctx, ask)
			return connect.Unreached(err)
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return changed(m.Stores, now, v.Now.Level >= state.LevelQuotas), nil
}

// DoubtAppKeys says why data that an app has encrypted itself may not open after a restore, or nothing. Compare has verified the manifest.
func DoubtAppKeys(ctx context.Context, v *connect.View, m *backup.Manifest) (string, error) {
	if m.App == "" || m.OldestKey() == 1 { // Compare has asked for version 1
		return "", nil
	}
	now, err := v.Client.Versions(ctx, api.VersionsRequest{Constraint: m.Constraint})
	return doubtAt(m, now.Live), connect.Unreached(err)
}

func doubtAt(m *backup.Manifest, live api.LiveVersions) string {
	version, needs := uint64(1), "its SDK version did not record the versions of App.Key and App.Seal, so its data may need"
	if m.AppKeys != nil {
		version, needs = m.AppKeys.Oldest, "its data of App.Key or App.Seal needs"
	}
	switch {
	case version <= live.Retired:
		return fmt.Sprintf("%s version %d, which is retired: only other data can be restored", needs, version)
	case version <= live.Disabled:
		return fmt.Sprintf("%s version %d, which is disabled until the approvers run 'claviger key enable %s'", needs, version, strings.TrimPrefix(m.Constraint, "POLICY:"))
	}
	return ""
}

// changed returns the stores that have changed since, by what their registers hold now. One that people have accepted already has not. Exact says
// that the nodes were asked for the state, too. After a loss of entries that people have confirmed, a register can hold an earlier version than the
// backup has, or the same of another history: the store does not open with it either.
func changed(stores []backup.Store, now []api.RegisterCount, exact bool) (behind []Behind) {
	for i := range stores {
		s, n := &stores[i], &now[i]
		if !n.Holds && (n.Version > s.Version || (exact && n.Confirmed)) {
			behind = append(behind, Behind{Register: s.Register, Version: n.Version, Lost: n.Version - min(n.Version, s.Version), Newer: s.Version > n.Version, state: s.State})
		}
	}
	slices.SortFunc(behind, func(a, b Behind) int { return cmp.Compare(a.Register, b.Register) })
	return behind
}

// Acceptance is what people sign to accept a backup.
type Acceptance struct {
	States []byte // see api.EncodeStates
	Hash   api.ID
	Says   []string
}

// AcceptAll makes a list of the states that registers have to take after a backup was restored. Begun are the hashes of lists that others have signed for.
func AcceptAll(ctx context.Context, v *connect.View, m *backup.Manifest, begun ...api.ID) (*Acceptance, error) {
	if v.Now.Level < state.LevelQuotas {
		return nil, cli.Usagef("the cluster is at feature level %d, and accepts one store at a time with --name and --accept. From level %d on, after an update of all nodes, --accept-all is for all stores",
			v.Now.Level, state.LevelQuotas)
	}
	behind, err := Compare(ctx, v, m)
	if err != nil {
		return nil, err
	}
	if len(behind) == 0 {
		return nil, cli.Usagef("no store has changed since this backup, or all are accepted, so there is nothing to accept: start %s", m.What())
	}
	doubt, err := DoubtAppKeys(ctx, v, m)
	if err != nil {
		return nil, err
	}
	a, err := acceptingAt(v.Now.Level, m, behind, begun)
	if err == nil && doubt != "" {
		a.Says = append(a.Says, doubt)
	}
	return a, err
}

// acceptingAt makes the longest list that a feature level takes. But people may have begun to sign a short one, before an update of the cluster or
// with an older command. Then they finish that one.
func acceptingAt(level uint64, m *backup.Manifest, behind []Behind, begun []api.ID) (*Acceptance, error) {
	short, err := accepting(m, behind, api.MaxAcceptedStates)
	if err != nil || len(behind) <= api.MaxAcceptedStates {
		return short, err
	}
	if level < state.LevelLongLists {
		short.Says = append(short.Says, fmt.Sprintf("the cluster is at feature level %d. From level %d on, after an update of all nodes, one statement accepts all stores",
			level, state.LevelLongLists))
		return short, nil
	}
	long, err := accepting(m, behind, api.MaxLongList)
	if err == nil && slices.Contains(begun, short.Hash) && !slices.Contains(begun, long.Hash) {
		return short, nil
	}
	return long, err
}

// sumFrom is the number of stores from which the beginning of a list has left the screen at its end.
const sumFrom = 20

// accepting makes the list of the first stores, up to so many.
func accepting(m *backup.Manifest, behind []Behind, most int) (a *Acceptance, err error) {
	taken := behind[:min(len(behind), most)]
	more, others := len(behind)-len(taken), ": the others have not changed since"
	if len(taken) == len(m.Stores) || more > 0 {
		others = ""
	}
	a = &Acceptance{Says: []string{
		fmt.Sprintf("accepts the backup of %s from %s, for %d of %d stores%s", m.What(), m.Moment.Format(time.RFC3339), len(taken), len(m.Stores), others),
		"ALL data written after the backup is permanently lost, including later writes to the restored stores:",
	}}
	list := make([]api.AcceptedState, len(taken))
	var lost uint64
	for i, b := range taken {
		lost += b.Lost
		list[i] = api.AcceptedState{Register: api.RegisterName(b.Register), State: b.state, Version: b.Version}
		a.Says = append(a.Says, b.Register+" "+b.gives())
	}
	if len(taken) >= sumFrom {
		a.Says = append(a.Says, fmt.Sprintf("in total, %d stores are rolled back to %s, and %d changes are permanently lost", len(taken), m.Moment.Format(time.RFC3339), lost))
	}
	if len(m.Left) > 0 {
		a.Says = append(a.Says, fmt.Sprintf("%d stores are NOT in this backup, and will not be restored: 'claviger backup check' names them", len(m.Left)))
	}
	if more > 0 {
		a.Says = append(a.Says, fmt.Sprintf("%d stores are left: repeat the command after this one", more))
	}
	a.States, a.Hash, err = api.EncodeStates(list)
	return a, err
}

// gives says what a register gives up for the backup.
func (b *Behind) gives() string {
	switch {
	case b.Version == 0:
		return "is empty, and starts from the backup"
	case b.Newer:
		return fmt.Sprintf("discards version %d for the backup, which is newer", b.Version)
	case b.Lost == 0:
		return fmt.Sprintf("discards version %d, which has diverged from the backup", b.Version)
	case b.Lost == 1:
		return "discards its last change"
	}
	return fmt.Sprintf("discards its last %d changes", b.Lost)
}
