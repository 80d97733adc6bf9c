package sealapi

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

// This test is not parallel, because it adds a route.
func TestLargeCallWaitsForTheClusterBeforeItTakesMemory(t *testing.T) {
	const clusterWait = 20 * time.Second
	waitForCluster := func(*Server, context.Context, *call) error {
		time.Sleep(clusterWait)
		return nil
	}
	discard := func(*Server, context.Context, *call) ([]byte, error) { return nil, nil }
	routes["slow"] = &route{maxBody: MaxPlaintext, mediaType: binaryType, await: waitForCluster, serve: discard}
	defer delete(routes, "slow")

	for wait, want := range map[time.Duration]int{
		maxMemoryWait - time.Second: http.StatusOK,
		maxMemoryWait + time.Second: http.StatusTooManyRequests,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := New(nil, func(*http.Request) bool { return true }, context.WithCancel)
			time.AfterFunc(clusterWait-time.Second, func() {
				if !s.memory.TryAcquire(Memory) {
					t.Error("the call holds memory while it waits for the cluster")
				}
			})
			release := time.AfterFunc(clusterWait+wait, func() { s.memory.Release(Memory) })
			defer release.Stop()

			response := httptest.NewRecorder()
			s.ServeHTTP(response, httptest.NewRequest(http.MethodPost, Prefix+"slow", bytes.NewReader(make([]byte, 1<<20))))
			if response.Code != want {
				t.Errorf("with memory after %v, got %d, want %d: %s", wait, response.Code, want, response.Body)
			}
		})
	}
}

func TestEveryRouteForLargeBodiesSaysHowItWaits(t *testing.T) {
	for name, r := range routes {
		if r.maxBody > httpserver.Own && r.await == nil && !r.ignoresRest {
			t.Errorf("%s would hold shared memory while it waits for the cluster", name)
		}
	}
}
