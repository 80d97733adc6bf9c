package node

import "testing"

// BenchmarkRegisterRead reads an unchanged rollback register at the leader of three nodes, as every read-only transaction of a store
// does. The client shares the process with the nodes, so a profile shows both.
func BenchmarkRegisterRead(b *testing.B) {
	s := newSite(b)
	s.startNodes("a", "b", "c")
	r := s.appRegister(s.newAppClient(s.awaitLeader().APIAddr()), "db")
	if err := r.Swap(b.Context(), 1, [32]byte{1}); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		if _, _, err := r.Read(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
}
