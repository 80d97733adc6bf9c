package sealapi

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// This test is not parallel, because it adds a route.
func TestWaitForMemoryLeavesTheCallItsTime(t *testing.T) {
	answerInFiveSeconds := func(_ *Server, ctx context.Context, _ *call) ([]byte, error) {
		time.Sleep(5 * time.Second)
		return nil, ctx.Err()
	}
	routes["slow"] = &route{maxBody: MaxPlaintext, mediaType: binaryType, serve: answerInFiveSeconds}
	defer delete(routes, "slow")

	for wait, want := range map[time.Duration]int{
		maxMemoryWait - time.Second: http.StatusOK,
		maxMemoryWait + time.Second: http.StatusTooManyRequests,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := New(nil, func(*http.Request) bool { return true })
			if !s.memory.TryAcquire(Memory) {
				t.Fatal("a new server has no memory")
			}
			release := time.AfterFunc(wait, func() { s.memory.Release(Memory) })
			defer release.Stop()

			response := httptest.NewRecorder()
			s.ServeHTTP(response, httptest.NewRequest(http.MethodPost, Prefix+"slow", bytes.NewReader(make([]byte, 1<<20))))
			if response.Code != want {
				t.Errorf("with memory after %v, got %d, want %d: %s", wait, response.Code, want, response.Body)
			}
		})
	}
}
