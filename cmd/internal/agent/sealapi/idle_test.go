package sealapi

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestIdleStreamsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table streams
		released := make(chan struct{}, 2*maxStreams)
		add := func() (*stream, error) {
			st := &stream{name: "orders", releaseName: func() { released <- struct{}{} }}
			return st, table.add(st)
		}
		busy, _ := add()
		if _, err := table.take(busy.name, busy.id); err != nil {
			t.Fatal(err)
		}
		oldest, _ := add()
		time.Sleep(time.Second)
		for range maxStreams - 2 {
			_, _ = add()
		}
		if _, err := add(); err == nil || codeOf(err) != codeBusy {
			t.Errorf("one stream too many: got %v, want the code busy", err)
		}

		time.Sleep(crowdedIdle)
		if _, err := add(); err != nil {
			t.Errorf("idle streams block a new one: %v", err)
		}
		if _, err := table.take(oldest.name, oldest.id); err != errNoStream {
			t.Errorf("the oldest idle stream: got %v, want errNoStream", err)
		}

		time.Sleep(streamIdle)
		synctest.Wait()
		if len(table.byID) != 1 || table.byID[busy.id] == nil || len(released) != maxStreams {
			t.Errorf("%d streams are left and %d were released, want only the one in use left", len(table.byID), len(released))
		}
	})
}
