package workloadkeys_test

import (
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

var approver = governtest.New(1)

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// site is a cluster of one node, with a policy that allows one enclave.
type site struct {
	t      *testing.T
	world  *sim.World
	client *client.Client     // of the enclave
	image  *workloadkeys.Keys // the keys bound to the enclave's own constraint
	policy *workloadkeys.Keys // the keys bound to the policy
}

func newSite(t *testing.T) *site {
	testtier.Long(t)
	t.Parallel()
	dir, image := t.TempDir(), sim.App("notes")
	s := &site{t: t, world: must[*sim.World](t)(sim.CreateWorld(filepath.Join(dir, "world.json")))}
	cluster := must[*simcluster.Cluster](t)(simcluster.Start(t.Context(), s.world, dir, simcluster.Slots[:1], slog.New(slog.DiscardHandler)))
	t.Cleanup(func() { cluster.Close() })
	machine := must[*sim.Machine](t)(s.world.Machine("one"))
	s.client = must[*client.Client](t)(cluster.Client(must[*sim.Enclave](t)(machine.Launch(image))))
	t.Cleanup(func() { s.client.Close() })

	id, code := cluster.Pins.ClusterID, image.MREnclave()
	team := must[[]byte](t)(api.NewAdmin(id, 1, 1, &api.Team{Name: "acme", Keys: [][]byte{approver.Wire()}, Policies: 1}))
	must[api.AdminReply](t)(s.client.Operate(t.Context(), api.AdminRequest{Statement: team, Approvals: api.Approve(team, cluster.Operator)}))
	created := must[api.StatementReply](t)(s.submitSigned(&govern.Statement{Kind: govern.Create, Cluster: id, Document: &govern.Document{Policy: "acme/notes",
		Allow:     []govern.Alternative{{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}}},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{approver.Text()}}}}))
	s.image, s.policy = workloadkeys.New(s.client, image.Constraint()), workloadkeys.New(s.client, "POLICY:"+created.Policy.String())
	return s
}

func (s *site) submitSigned(st *govern.Statement) (api.StatementReply, error) {
	st.Claviger = govern.Label
	text := must[[]byte](s.t)(st.Marshal())
	return s.client.Govern(s.t.Context(), api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, approver)})
}

// submitNext signs the policy's next statement.
func (s *site) submitNext(st govern.Statement) error {
	p := must[api.Policy](s.t)(s.client.Policy(s.t.Context(), "acme/notes"))
	st.Cluster, st.Epoch, st.Policy, st.Name, st.After = p.ClusterID, p.Epoch, p.ID, p.Name, p.Last
	st.Expires = s.world.Now().UTC().AddDate(0, 0, 1).Format(time.DateOnly)
	_, err := s.submitSigned(&st)
	return err
}

// changeVersions submits a statement that rotates, disables, enables or retires key versions. Without force, it retires no version
// that the inventory shows as needed, and returns an error that names the holders.
func (s *site) changeVersions(kind govern.Kind, counter uint64, force bool) error {
	if kind != govern.RetireKeys {
		return s.submitNext(govern.Statement{Kind: kind, Counter: counter})
	}
	p := must[api.Policy](s.t)(s.client.Policy(s.t.Context(), "acme/notes"))
	var needs []string
	for _, h := range s.listHolders() {
		if h.Counter > p.Retired && h.Counter <= counter {
			needs = append(needs, fmt.Sprintf("%s:%s (version %d)", h.Kind, h.Name, h.Counter))
		}
	}
	if len(needs) > 0 && !force {
		return errors.New(strings.Join(needs, ", "))
	}
	if p.Disabled < counter {
		s.mustSucceed(s.changeVersions(govern.DisableKeys, counter, false))
	}
	return s.submitNext(govern.Statement{Kind: kind, Counter: counter, LoseDataUnsafe: true})
}

func (s *site) mustSucceed(errs ...error) {
	s.t.Helper()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatal(err)
	}
}

// listHolders returns the inventory.
func (s *site) listHolders() []api.PolicyHolder {
	p := must[api.Policy](s.t)(s.client.Policy(s.t.Context(), "acme/notes"))
	text := must[[]byte](s.t)((&govern.Statement{Claviger: govern.Label, Kind: govern.Read, Cluster: p.ClusterID, Epoch: p.Epoch, Policy: p.ID, Name: p.Name,
		Expires: s.world.Now().UTC().Format(time.DateOnly)}).Marshal())
	return must[api.Usage](s.t)(s.client.Usage(s.t.Context(), api.UsageRequest{Statement: string(text), Signature: governtest.Signatures(text, approver)[0]})).Holders
}

// A store and a key name keep their version through a rotation, and their holds block its retirement. After a forced retirement, the name
// still has that version until it is moved, but the cluster refuses the key.
func TestSourceInACluster(t *testing.T) {
	s, store := newSite(t), workloadkeys.Holder{Kind: workloadkeys.Store, Name: "notes"}
	ctx, k := t.Context(), s.policy
	want := func(what string, version uint64) func(uint64, error) {
		return func(got uint64, err error) {
			t.Helper()
			if got != version || err != nil {
				t.Fatalf("%s: version %d, %v; want %d", what, got, err, version)
			}
		}
	}
	want("an unknown store", 0)(k.Held(ctx, store))
	want("a new name", 1)(k.Pin(ctx, "notes/key/a", 1))
	if err := errors.Join(k.Hold(ctx, store, 1), s.changeVersions(govern.RotateKeys, 2, false)); err != nil {
		t.Fatal(err)
	}
	if live := must[workloadkeys.Span](t)(k.Refresh(ctx)); live != (workloadkeys.Span{Oldest: 1, Newest: 2}) {
		t.Errorf("after a rotation: %+v; want versions 1 to 2", live)
	}
	if err := k.MoveHold(ctx, store, 2, 2); !errors.Is(err, workloadkeys.ErrLowered) {
		t.Errorf("a renewal that would raise the hold: %v; want ErrLowered", err)
	}
	if err := k.MoveHold(ctx, store, 1, 1); err != nil {
		t.Errorf("a renewal: %v", err)
	}
	want("the store", 1)(k.Held(ctx, store))
	want("the name after a rotation", 1)(k.Pin(ctx, "notes/key/a", 2))
	if err := s.changeVersions(govern.RetireKeys, 1, false); err == nil || !strings.Contains(err.Error(), "store:notes") {
		t.Fatalf("a retirement: %v; want a refusal that names store:notes", err)
	}
	if err := s.changeVersions(govern.RetireKeys, 1, true); err != nil {
		t.Fatal(err)
	}
	want("the name after a forced retirement", 1)(k.Pin(ctx, "notes/key/a", 2))
	if _, err := k.At(ctx, "notes/key/a", "raw/32", 1); err == nil {
		t.Error("a retired key was released")
	}
	if err := k.Hold(ctx, store, 1); !errors.Is(err, workloadkeys.ErrRetired) {
		t.Errorf("a hold of a retired version: %v; want ErrRetired", err)
	}
	if err := k.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: "notes/key/a"}, 2); err != nil {
		t.Fatal(err)
	}
	want("the name after its move", 2)(k.Pin(ctx, "notes/key/a", 1))
	want("a store of a constraint", 1)(s.image.Held(ctx, store))
}
