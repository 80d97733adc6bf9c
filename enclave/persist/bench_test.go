package persist_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/internal/v1/v1test"
	"github.com/claviger/claviger/internal/testing/ratiotest"
)

var benchValue = []byte("a value of about one hundred bytes, as many applications have them in their tables, with some padding.")

func benchKey(i int) []byte { return fmt.Appendf(nil, "key/%08d", i) }

const importBatch = 10_000

// fillStore makes a store of n keys on the disk.
func fillStore(b *testing.B, n int) persist.Options {
	o := unsafeOptions(b, persist.Dir(b.TempDir()))
	m := mustCreate(b, o)
	for i := 0; i < n; i += importBatch {
		err := m.Update(b.Context(), func(tx *persist.Tx) error {
			for j := i; j < min(i+importBatch, n); j++ {
				if err := tx.Put(benchKey(j), benchValue); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			b.Fatal(err)
		}
	}
	if err := m.Close(); err != nil {
		b.Fatal(err)
	}
	return o
}

// medianTime returns the median time of a call.
func medianTime(b *testing.B, n int, call func(i int) error) time.Duration {
	b.Helper()
	all := make([]time.Duration, n)
	for i := range all {
		start := time.Now()
		if err := call(i); err != nil {
			b.Fatal(err)
		}
		all[i] = time.Since(start)
	}
	slices.Sort(all)
	return all[n/2]
}

func toMicroseconds(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1000 }

// BenchmarkStore measures stores of growing size, beside the format of the first release, in one run.
func BenchmarkStore(b *testing.B) {
	for _, n := range []int{1_000, 10_000, 100_000, 1_000_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for range b.N {
				start := time.Now()
				o := fillStore(b, n)
				b.ReportMetric(time.Since(start).Seconds(), "import-s")
				b.ReportMetric(toMicroseconds(medianTime(b, 5, func(int) error {
					m, err := persist.Open(b.Context(), o)
					if err != nil {
						return err
					}
					return m.Close()
				})), "open-µs")
				m := mustOpen(b, o)
				get := func(i int) error {
					return m.View(b.Context(), func(tx *persist.Tx) error {
						_, ok, err := tx.Get(benchKey(i))
						if !ok {
							b.Errorf("key %d is missing", i)
						}
						return err
					})
				}
				b.ReportMetric(toMicroseconds(medianTime(b, 500, func(int) error { return get(rand.IntN(n)) })), "read-cold-µs")
				b.ReportMetric(toMicroseconds(medianTime(b, 5000, func(i int) error { return get(i % 100) })), "read-cached-µs")
				b.ReportMetric(toMicroseconds(medianTime(b, 500, func(int) error {
					return m.Update(b.Context(), func(tx *persist.Tx) error { return tx.Put(benchKey(rand.IntN(n)), benchValue) })
				})), "commit-µs")
				b.ReportMetric(toMicroseconds(releasedCommit(b)), "released-µs")
				runtime.GC()
				var s runtime.MemStats
				runtime.ReadMemStats(&s)
				b.ReportMetric(float64(s.HeapInuse)/(1<<20), "heap-MiB")
				m.Close()
			}
		})
	}
}

// BenchmarkCommit changes one entry in stores of growing size, in turns with the same in a bbolt database, which encrypts nothing:
//
//	go test -run '^$' -bench Commit -benchtime 1x ./enclave/persist
func BenchmarkCommit(b *testing.B) {
	for _, n := range []int{1_000, 10_000, 100_000, 1_000_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			m := mustOpen(b, fillStore(b, n))
			defer m.Close()
			ratiotest.Compare(b, "bbolt", prepareBolt(b, n), func() error {
				return m.Update(b.Context(), func(tx *persist.Tx) error { return tx.Put(benchKey(rand.IntN(n)), benchValue) })
			})
		})
	}
}

// prepareBolt creates a bbolt database with n keys, and returns a function that overwrites a random one.
func prepareBolt(b *testing.B, n int) (change func() error) {
	db, err := bbolt.Open(filepath.Join(b.TempDir(), "bolt"), 0o600, nil)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { db.Close() })
	name := []byte("b")
	for i := 0; i < n; i += importBatch {
		err := db.Update(func(tx *bbolt.Tx) error {
			bucket, err := tx.CreateBucketIfNotExists(name)
			for j := i; err == nil && j < min(i+importBatch, n); j++ {
				err = bucket.Put(benchKey(j), benchValue)
			}
			return err
		})
		if err != nil {
			b.Fatal(err)
		}
	}
	return func() error {
		return db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(name).Put(benchKey(rand.IntN(n)), benchValue) })
	}
}

// releasedCommit is the median time of a commit in the format of the first release, whatever the size of the store.
func releasedCommit(b *testing.B) time.Duration {
	f, err := os.Create(filepath.Join(b.TempDir(), "released"))
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	w, err := v1test.Create(f, testKey(b, 'k'), "store")
	if err != nil {
		b.Fatal(err)
	}
	return medianTime(b, 500, func(i int) error {
		if err := w.Commit(map[string][]byte{string(benchKey(i)): benchValue}); err != nil {
			return err
		}
		return f.Sync()
	})
}
