package node

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

// keptWrite simulates a host that delays a request. Once keeping is set, it forwards keptMessage writes, and only records the
// later ones.
type keptWrite struct {
	net.Conn
	mu       sync.Mutex
	keeping  bool
	messages [][]byte
}

// keptMessage is the index of the network write that carries the effective hold request. The client first sends an attempt from which
// it learns the current revision.
const keptMessage = 1

func (c *keptWrite) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.keeping {
		if c.messages = append(c.messages, append([]byte{}, b...)); len(c.messages) > keptMessage {
			return len(b), nil
		}
	}
	return c.Conn.Write(b)
}

// A store changes its hold from key version 1 to 2, and back to 1. One node's host delays the request for version 2, and delivers it last. The
// hold must stay at 1, or approvers could retire a version that the store needs.
func TestDelayedHoldDoesNotUndoANewerOne(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		nodes := s.startNodes("a", "b", "c")
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		approverClient := s.newAppClient(nodes[0].APIAddr())
		id := s.createShopPolicy(approverClient)
		sign := func(st govern.Statement) error {
			p, err := approverClient.Policy(ctx, id.String())
			if err != nil {
				t.Fatal(err)
			}
			st.Claviger, st.Cluster, st.Epoch, st.Policy, st.Name, st.After = govern.Label, p.ClusterID, p.Epoch, p.ID, p.Name, p.Last
			st.Expires = time.Now().AddDate(0, 0, 1).Format(time.DateOnly)
			text, err := st.Marshal()
			if err != nil {
				t.Fatal(err)
			}
			_, err = approverClient.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, secretWriter)})
			return err
		}
		if err := sign(govern.Statement{Kind: govern.RotateKeys, Counter: 2}); err != nil {
			t.Fatal(err)
		}

		var toC *keptWrite
		c, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), NoMembers: true, Root: s.world.Root(),
			Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
			Net: func(ctx context.Context, kind, addr string) (net.Conn, error) {
				if addr != nodes[2].APIAddr() && toC == nil { // forces the client to begin at node c
					return nil, errors.New("not yet")
				}
				conn, err := s.dialNode(ctx, kind, addr)
				if err == nil && addr == nodes[2].APIAddr() {
					toC = &keptWrite{Conn: conn}
					conn = toC
				}
				return conn, err
			}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		constraint := policy.Governed(id).String()
		keys, store := workloadkeys.New(c, constraint), workloadkeys.Holder{Kind: workloadkeys.Store, Name: "db"}
		holders := func() uint64 {
			v, err := approverClient.Versions(ctx, api.VersionsRequest{Constraint: constraint, Retire: 1})
			if err != nil {
				t.Fatal(err)
			}
			return uint64(v.Retirement.Holders)
		}
		if err := keys.Hold(ctx, store, 1); err != nil {
			t.Fatal(err)
		}
		toC.mu.Lock()
		toC.keeping = true
		toC.mu.Unlock()

		// The store has moved to version 2. Node c is silent, so the client repeats the write elsewhere. Then a backup of version 1 is restored.
		if err := errors.Join(keys.Hold(ctx, store, 2), keys.Hold(ctx, store, 1)); err != nil || holders() != 1 {
			t.Fatalf("control: %d holders of version 1: %v, want 1", holders(), err)
		}
		toC.mu.Lock()
		_, err = toC.Conn.Write(toC.messages[keptMessage])
		toC.mu.Unlock()
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if held, err := keys.Held(ctx, store); err != nil || held != 1 {
			t.Errorf("the store's last write holds version 1, and the cluster has %d (%v); %d holders prevent the retirement of version 1", held, err, holders())
		}
	})
}
