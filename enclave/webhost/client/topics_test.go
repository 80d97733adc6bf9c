package client

import (
	"context"
	"testing"
)

func TestUnusedTopicLocksAreForgotten(t *testing.T) {
	c := &Client{topicLocks: map[string]*topicLock{}}
	leave, _ := c.lockTopic(t.Context(), "a")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.lockTopic(ended, "a"); err == nil || len(c.topicLocks) != 1 {
		t.Errorf("while the lock is held: %v, %d locks", err, len(c.topicLocks))
	}
	leave()
	if len(c.topicLocks) != 0 {
		t.Error("the topic's lock is still stored after its release")
	}
}
