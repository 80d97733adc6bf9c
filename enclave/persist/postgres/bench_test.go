package postgres_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/secret"
)

// BenchmarkBesideFiles measures the same store in a database and in a local file, in one run.
func BenchmarkBesideFiles(b *testing.B) {
	url, schema := postgrestest.Schema(b)
	table, err := postgres.Open(b.Context(), postgres.Config{URL: url, Schema: schema})
	if err != nil {
		b.Fatal(err)
	}
	defer table.Close()
	for range b.N {
		for name, o := range map[string]persist.Options{"file": {Files: persist.Dir(b.TempDir())}, "postgres": {Table: table}} {
			o.Name, o.Register = fmt.Sprintf("bench-%d", rand.Uint64()), new(persisttest.Register)
			if o.Key, err = secret.Random(32); err != nil {
				b.Fatal(err)
			}
			measureStore(b, name, o)
		}
	}
}

func measureStore(b *testing.B, name string, o persist.Options) {
	b.Helper()
	m, err := persist.Create(b.Context(), o)
	if err != nil {
		b.Fatal(err)
	}
	const n = 100_000
	value := []byte(strings.Repeat("v", 100))
	key := func(i int) []byte { return fmt.Appendf(nil, "%08d", i) }
	start := time.Now()
	for i := 0; i < n; i += 10_000 {
		err := m.Update(b.Context(), func(tx *persist.Tx) error {
			for j := i; j < i+10_000; j++ {
				if err := tx.Put(key(j), value); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(time.Since(start).Seconds(), name+"-import-s")
	if err := m.Close(); err != nil {
		b.Fatal(err)
	}
	if m, err = persist.Open(b.Context(), o); err != nil {
		b.Fatal(err)
	}
	defer m.Close()
	median := func(what string, do func() error) {
		var all []time.Duration
		for range 300 {
			start := time.Now()
			if err := do(); err != nil {
				b.Fatal(err)
			}
			all = append(all, time.Since(start))
		}
		slices.Sort(all)
		b.ReportMetric(float64(all[len(all)/2].Microseconds()), name+"-"+what+"-µs")
	}
	median("read-cold", func() error {
		return m.View(b.Context(), func(tx *persist.Tx) error { _, _, err := tx.Get(key(rand.IntN(n))); return err })
	})
	median("commit", func() error {
		return m.Update(b.Context(), func(tx *persist.Tx) error { return tx.Put(key(rand.IntN(n)), value) })
	})
}
