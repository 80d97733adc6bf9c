package site

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// addOldHost adds a host with the record that releases up to 0.7.0 write.
func (n *network) addOldHost() *Shared {
	s := n.addHost()
	if err := s.Store.Update(n.t.Context(), func(tx *persist.Tx) error {
		return records.Put(tx, memberKey(s.sessions.self), memberRecord{Address: s.address, Beat: 1})
	}); err != nil {
		n.t.Fatal(err)
	}
	return s
}

// No project is assigned to a host of an old release. Such a host hands out its own sessions until it stops, so each step of a
// rolling update would leave calls with an unknown outcome.
func TestOldHostOwnsNoProject(t *testing.T) {
	n := newNetwork(t)
	n.addOldHost()
	s := n.addHost()
	id := foreignProject(s)
	if session, _ := s.Session(t.Context(), &id); session != s.sessions.Current() || s.ownerOf(t.Context(), id) != nil {
		t.Error("the new host uses the old host's session or relays to it, want it to serve the project itself")
	}
}

// askAbout returns a function with which the old host reports the begin or end of a call to the counting host, and checks the
// verdict. All calls are from one caller with AtOnce 1.
func askAbout(t *testing.T, old, counting *Shared, perMinute int) func(do string, call byte, want wire.Code) {
	return func(do string, call byte, want wire.Code) {
		t.Helper()
		self := old.sessions.self
		q := question{Do: do, Invocation: wire.Invocation{call}, Caller: [32]byte{1}, PerMinute: perMinute, AtOnce: 1, By: self, Number: uint64(call)}
		copy(q.Invocation[1:], self[:])
		if got := must(old.peers.askQuestions(t.Context(), memberOf(counting), []question{q}))[0]; got.Code != want {
			t.Errorf("%s of call %d: %+v, want %q", do, call, got, want)
		}
	}
}

// Old hosts ask another host before each call of a caller with limits. A new host still enforces the limits for them.
func TestCountsForOldHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		counting := n.addHost()
		ask := askAbout(t, n.addOldHost(), counting, 3)
		ask(askBegin, 1, "")
		ask(askBegin, 1, "")            // a duplicate from the network
		ask(askBegin, 2, wire.CodeRate) // call 1 is still in flight
		ask(askEnd, 1, "")
		for call := byte(3); call <= 4; call++ {
			ask(askBegin, call, "")
			ask(askEnd, call, "")
		}
		ask(askBegin, 5, wire.CodeRate) // calls 1, 3 and 4 have used up the 3 calls a minute
		time.Sleep(time.Minute)
		ask(askBegin, 6, "")
		time.Sleep(inFlightExpiry + time.Second) // the end of call 6 is never reported
		ask(askBegin, 7, "")
	})
}

// An old host's report that a call begins may be duplicated, or arrive after the call's end. Such a report is refused, and uses up neither
// the caller's one concurrent call nor its 2 calls a minute.
func TestQuestionsAboutCallersCountOnce(t *testing.T) {
	n := newNetwork(t)
	ask := askAbout(t, n.addOldHost(), n.addHost(), 2)
	ask(askBegin, 1, "")
	ask(askEnd, 1, "")
	ask(askBegin, 1, wire.CodeBusy) // a duplicate from the network
	ask(askEnd, 2, "")
	ask(askBegin, 2, wire.CodeBusy) // arrives after its own end
	ask(askBegin, 3, "")
}

// An old host leaves or dies while it runs a caller's only permitted concurrent call. The caller can then call through another host.
func TestCallsOfDepartedOldHostStopCounting(t *testing.T) {
	for name, end := range map[string]func(old, counting *Shared) error{
		"it has left": func(old, counting *Shared) error { _ = old.Close(); return counting.sendHeartbeat(t.Context()) },
		"it has died": func(_, counting *Shared) (err error) {
			for i := 0; i < MissedGone && err == nil; i++ {
				err = counting.sendHeartbeat(t.Context())
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNetwork(t)
			old, counting := n.addOldHost(), n.addHost()
			askAbout(t, old, counting, 0)(askBegin, 1, "")
			if err := end(old, counting); err != nil {
				t.Fatal(err)
			}
			askAbout(t, n.addOldHost(), counting, 0)(askBegin, 1, "")
		})
	}
}
