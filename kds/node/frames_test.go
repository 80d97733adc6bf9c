package node

import (
	"bytes"
	"sync"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// Apps get the same key in frames as in HTTP/2. A leader that stops answers what it has, and the apps go on at other nodes without an error.
func TestFramesAndAStop(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.start("a", "b", "c")
	leader, verify := s.leader(), s.verify()
	request := api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256"}
	var want []byte
	for name, v := range map[string]*visitor{"HTTP/2": s.visitor(leader.APIAddr(), verify), "frames": s.framed(leader.APIAddr(), verify)} {
		reply, err := v.ask(t.Context(), request)
		if err != nil || len(reply.Key) != 32 || want != nil && !bytes.Equal(reply.Key, want) {
			t.Fatalf("%s: %d bytes, %v", name, len(reply.Key), err)
		}
		want = reply.Key
		v.http.CloseIdleConnections()
	}

	var apps, asked sync.WaitGroup
	stopped := make(chan struct{})
	for range 4 {
		c := s.client(s.endpoints()...)
		asked.Add(1)
		apps.Go(func() {
			first := sync.OnceFunc(asked.Done)
			defer first()
			for over := false; !over; {
				select {
				case <-stopped:
					over = true // and once more
				default:
				}
				key, _, err := c.Key(t.Context(), request)
				if err != nil || !bytes.Equal(key.Reveal(), want) {
					t.Errorf("while a node stops: %v", err)
					return
				}
				key.Destroy()
				first()
			}
		})
	}
	asked.Wait()
	leader.stop()
	if err := <-leader.done; err != nil {
		t.Errorf("a graceful stop: %v", err)
	}
	close(stopped)
	apps.Wait()
}
