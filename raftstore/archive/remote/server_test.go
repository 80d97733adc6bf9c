package remote

import (
	"testing"

	"github.com/claviger/claviger/raftstore"
)

func TestWritersAreBounded(t *testing.T) {
	s := NewServer(nil, nil)
	name := func(i int) Name { return Name{Attempt: uint16(i + 1), Server: raftstore.ServerID{1}} }
	for i := range maxWriters {
		if err := s.take(name(i)); err != nil {
			t.Fatal(err)
		}
	}
	if s.take(name(maxWriters)) == nil {
		t.Error("one more writer is taken")
	}
	s.release(name(0))
	if err := s.take(name(maxWriters)); err != nil {
		t.Errorf("a free place: %v", err)
	}
}
