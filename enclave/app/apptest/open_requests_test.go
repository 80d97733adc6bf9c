package apptest

import (
	"testing"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/app"
)

// Each request of a start costs a round trip.
func TestOpenCarriesTheKeyOfBlobs(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		site := New(exemptTB{t})
		build := app.Config{Name: "orders"}
		build.Policy = site.Policy(build).Constraint()
		var blob []byte
		seal := func(keys *claviger.Keys) { blob = mustGet(keys.Seal(t.Context(), nil, nil))(t) }
		key := func(keys *claviger.Keys) { mustGet(keys.Key(t.Context(), "db", 1))(t) }
		for _, c := range []struct {
			name string
			want int
			call func(*claviger.Keys)
		}{
			{"the first Seal ever", 2, seal},
			{"the first Key ever", 3, key},
			{"Seal", 1, seal},
			{"Unseal", 1, func(keys *claviger.Keys) { mustGet(keys.Unseal(t.Context(), blob, nil))(t) }},
			{"Key", 2, key},
		} {
			before := countRequests(t, site)
			keys := mustGet(site.Machine("m").Keys(build))(t)
			c.call(keys)
			if got := countRequests(t, site) - before; got != c.want {
				t.Errorf("Open and %s take %d requests, want %d", c.name, got, c.want)
			}
			mustSucceed(t, keys.Close())
		}
	})
}
