package client

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// withoutHolds makes a node one of the last release that has no holds.
func withoutHolds(cfg *nodeConfig) {
	cfg.build = func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			answer := httptest.NewRecorder()
			next.ServeHTTP(answer, req)
			answer.Header().Set(api.RevisionHeader, strconv.Itoa(revisionHolds-1))
			copyAnswer(w, answer, answer.Body.Bytes())
		})
	}
}

var pinRequest = api.HoldRequest{Constraint: appImage.Constraint(), Holder: api.Holder{Kind: api.HolderProgram, Name: "db"}}

func TestHoldsAtAnEarlierNode(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("a:1", withoutHolds)
		c := s.newClient([]string{"a:1"})
		held, err1 := c.Hold(s.Context(), pinRequest)
		now, err2 := c.Versions(s.Context(), api.VersionsRequest{Constraint: appImage.Constraint()})
		want := api.LiveVersions{Generation: 1, Counter: 1}
		err := errors.Join(err1, err2)
		if err != nil {
			s.Errorf("call Hold and Versions: %v", err)
		}
		if held.Outcome != api.HoldUnsupported || held.Live != want {
			s.Errorf("Hold = %+v, want HoldUnsupported with live versions %+v", held, want)
		}
		if now.Holds || now.Live != want {
			s.Errorf("Versions = %+v, want no holds and live versions %+v", now, want)
		}
	})
}

// A node from before the update still runs, cut off from the others. The client must not conclude from it that there are no
// holds, because programs would get another key version.
func TestLeftOverNodeHidesNoHolds(t *testing.T) {
	inSite(t, func(s *site) {
		left, member := s.startNode("old:1", withoutHolds, func(cfg *nodeConfig) {
			old := cfg.build
			cfg.build = func(next http.Handler) http.Handler {
				return old(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
					if req.URL.Path != "/v1/keys/public" {
						next.ServeHTTP(w, req)
						return
					}
					w.WriteHeader(http.StatusServiceUnavailable)
					json.NewEncoder(w).Encode(api.NewProblem(api.CodeNoQuorum, "no majority answers"))
				}))
			}
		}), s.startNode("new:1", func(cfg *nodeConfig) {
			cfg.build = func(next http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
					if req.URL.Path != "/v1/holds" {
						next.ServeHTTP(w, req)
						return
					}
					json.NewEncoder(w).Encode(api.HoldReply{ClusterID: s.cluster.id, Epoch: 5, Live: api.LiveVersions{Generation: 2, Counter: 1},
						Outcome: api.HoldDone, Hold: api.Hold{Generation: 1, Counter: 1}})
				})
			}
		})
		c := s.newClient([]string{left.addr, member.addr})
		c.endpoints.putFirst(left.addr)
		if held, err := c.Hold(s.Context(), pinRequest); err != nil || held.Outcome != api.HoldDone || held.Hold.Generation != 1 {
			s.Errorf("Hold: got %+v, %v; want the updated node's hold of generation 1", held, err)
		}
	})
}
