package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// holdWithKey asks for the newest key of the name in keyRequest.
var holdWithKey = api.HoldRequest{
	Constraint: keyRequest.Constraint,
	Holder:     api.Holder{Kind: api.HolderProgram, Name: keyRequest.Name},
	Key:        &api.HeldKey{Purpose: keyRequest.Purpose, Select: api.SelectNewest},
}

// answerHolds makes a node of the given revision answer every request as one about a hold. forge changes the complete reply.
func (s *site) answerHolds(revision int, seen *requests, forge func(*api.HoldReply)) func(*nodeConfig) {
	return func(n *nodeConfig) {
		keys := &service{cluster: n.cluster, epoch: n.epoch, key: func(r *api.KeyReply) { r.Root = r.Version.GenerationID }}
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			wantsKey := bytes.Contains(body, []byte(`"key"`))
			seen.recordRequest(r.URL.Path + ":" + strconv.FormatBool(wantsKey))
			w.Header().Set(api.RevisionHeader, strconv.Itoa(revision))
			if wantsKey && revision < 21 {
				w.WriteHeader(api.CodeNodeOutdated.Status())
				json.NewEncoder(w).Encode(api.NewProblem(api.CodeNodeOutdated, "update this node"))
				return
			}
			reply := api.HoldReply{ClusterID: s.id, Epoch: n.epoch, Live: api.LiveVersions{Generation: 1, Counter: 1}, Outcome: api.HoldDone}
			if wantsKey {
				key, _ := keys.Release(r.Context(), api.Evidence{}, keyRequest)
				reply.Key = &key
			}
			forge(&reply)
			json.NewEncoder(w).Encode(reply)
		})
		n.build = func(http.Handler) http.Handler { return handler }
	}
}

func TestKeyWithAHoldIsVerified(t *testing.T) {
	for name, tt := range map[string]struct {
		request func(*api.HoldRequest)
		forge   func(*api.HoldReply)
		want    error
	}{
		"honest":           {forge: func(*api.HoldReply) {}},
		"no receipt":       {forge: func(r *api.HoldReply) { r.Key.Receipt = api.Receipt{} }, want: ErrReply},
		"an older counter": {forge: func(r *api.HoldReply) { r.Live.Counter = 2 }, want: ErrReply},
		"an earlier epoch": {forge: func(r *api.HoldReply) { r.Epoch++ }, want: ErrReply},
		"another root":     {forge: func(r *api.HoldReply) { r.Key.Root = api.ID{8} }, want: ErrReply},
		"another name":     {request: func(r *api.HoldRequest) { r.Holder.Name = "other" }, forge: func(*api.HoldReply) {}, want: ErrReply},
		"not requested":    {request: func(r *api.HoldRequest) { r.Key = nil }, forge: func(r *api.HoldReply) { r.Key = new(api.KeyReply) }, want: ErrReply},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				seen := new(requests)
				s.startNode("a:1", s.answerHolds(21, seen, tt.forge))
				req := holdWithKey
				if tt.request != nil {
					tt.request(&req)
				}
				reply, key, err := s.newClient([]string{"a:1"}, noMembers).HoldWithKey(s.Context(), req)
				if !errors.Is(err, tt.want) || key.IsZero() != (err != nil) {
					s.Fatalf("got %v, and a key: %t; want %v", err, !key.IsZero(), tt.want)
				}
				if err == nil && (!bytes.Equal(key.Reveal(), keyBytes) || reply.Key.Key != nil || seen.takeRecorded() != "/v1/holds:true") {
					s.Error("want the key from one request, and no copy of it in the reply")
				}
			})
		})
	}
}

func TestNodeOfThePreviousReleaseAnswersWithoutTheKey(t *testing.T) {
	inSite(t, func(s *site) {
		seen := new(requests)
		for _, addr := range threeNodes {
			s.startNode(addr, s.answerHolds(20, seen, func(*api.HoldReply) {}))
		}
		c := s.newClient(threeNodes, noMembers)
		for _, want := range []string{"/v1/holds:true /v1/holds:false", "/v1/holds:false"} {
			reply, key, err := c.HoldWithKey(s.Context(), holdWithKey)
			if err != nil || reply.Key != nil || !key.IsZero() {
				s.Fatalf("got %+v, %v; want a reply without a key", reply, err)
			}
			if got := seen.takeRecorded(); got != want {
				s.Errorf("requests = %q, want %q", got, want)
			}
		}
		if dialed := s.net.dialledAddresses(); len(dialed) != 1 {
			s.Errorf("dialed %v, want one node", dialed)
		}
	})
}

// The client has sent its request before the node has judged its evidence.
func TestRefusedClientsRequestHasNotHappened(t *testing.T) {
	inSite(t, func(s *site) {
		seen := new(requests)
		s.startNode("a:1", s.answerHolds(21, seen, func(*api.HoldReply) {}), func(n *nodeConfig) {
			n.channel = func(c *ratls.Config) {
				c.Verify = func(context.Context, ratls.Hello, ratls.Evidence) (*attest.Verified, error) {
					return nil, &ratls.RefusedError{Code: ratls.Code(api.CodeNoQuorum), Message: "not now"}
				}
			}
		})
		c := s.newClient([]string{"a:1"}, noMembers)
		for _, size := range []int{100, 900 << 10} {
			_, _, err := c.sendRequest(s.Context(), "a:1", http.MethodPost, pathRegisters, encodedRequest{body: make([]byte, size)})
			if !errors.Is(err, &api.Problem{Code: api.CodeNoQuorum}) || mayHaveExecuted(err) {
				s.Errorf("%d bytes: got %v, want no_quorum for a request that has had no effect", size, err)
			}
			if err != nil && strings.Contains(err.Error(), "connection") {
				s.Errorf("%d bytes: the refusal blames the network: %v", size, err)
			}
		}
		if got, dialed := seen.takeRecorded(), s.net.dialledAddresses(); got != "" || len(dialed) != 2 {
			s.Errorf("the node has seen %q after %d handshakes, want nothing after 2", got, len(dialed))
		}
	})
}
