package simcluster

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
)

func TestNodeMovesOnlyIfItsPortStaysInUse(t *testing.T) {
	for inUseFor, wantMove := range map[time.Duration]bool{100 * time.Millisecond: false, time.Hour: true} {
		synctest.Test(t, func(t *testing.T) {
			var network faulttest.Network
			t.Cleanup(tcp.Replace(&network))
			place := Place{Peer: network.Address().String(), API: network.Address().String()}
			other, err := network.Listen(place.API)
			if err != nil {
				t.Fatal(err)
			}
			release := time.AfterFunc(inUseFor, func() { other.Close() })
			defer release.Stop()

			world := sim.NewWorld([32]byte{1}, time.Now)
			c, err := StartAt(t.Context(), world, t.TempDir(), []string{"a"}, map[string]Place{"a": place}, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				c.Close()
				time.Sleep(time.Hour) // of fake time: goroutines that wait for a timeout end
			})
			if moved := c.addresses["a"] != place; moved != wantMove {
				t.Errorf("with a port of %v in use for %v, the node listens at %v", place, inUseFor, c.addresses["a"])
			}
		})
	}
}
