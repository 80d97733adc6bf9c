package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/secret"
)

// BenchmarkBackup restores as many stores as it has rounds, each with a value of 3,000 bytes, and copies them again. Keys and registers are in memory.
//
//	go test ./enclave/persist/postgres -run '^$' -bench Backup -benchtime 100000x
func BenchmarkBackup(b *testing.B) {
	ctx, top := b.Context(), new(persisttest.Register)
	key := func(context.Context, string) (secret.Key, error) { return secret.New(make([]byte, 32)) }
	opened := func(table persist.Table, name string, r persist.Register) (*persist.Map, error) {
		k, _ := key(ctx, name)
		return persist.OpenOrCreate(ctx, persist.Options{Table: table, Name: name, Key: k, Register: r})
	}
	site := func(table persist.Table) *persist.TableCopy {
		common, err := opened(table, "heads", top)
		if err != nil {
			b.Fatal(err)
		}
		heads, err := persist.NewHeads(common, "r/", func() bool { return true })
		if err != nil {
			b.Fatal(err)
		}
		return &persist.TableCopy{
			Table: table, Common: common, Key: key, Owns: func(string) bool { return true },
			Expected: func(*persist.Tx) ([]string, error) { return nil, nil },
			Register: func(name string) (persist.Register, error) {
				return heads.Register(name, new(persisttest.Register), nil), nil
			},
		}
	}
	first := site(new(persisttest.Table))
	var made atomic.Int64
	var making sync.WaitGroup
	for range 256 {
		making.Go(func() {
			for n := made.Add(1); n <= int64(b.N); n = made.Add(1) {
				name := fmt.Sprintf("project-%064d", n)
				r, _ := first.Register(name)
				m, err := opened(first.Table, name, r)
				if err == nil {
					err = errors.Join(m.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte("code"), make([]byte, 3000)) }), m.Close())
				}
				if err != nil {
					b.Error(err)
				}
			}
		})
	}
	making.Wait()
	var copied bytes.Buffer
	if _, _, err := first.Copy(ctx, &copied); err != nil {
		b.Fatal(err)
	}

	url, schema := postgrestest.Schema(b)
	table, began := open(b, Config{URL: url, Schema: schema}), time.Now()
	err := table.Fill(ctx, func(string) bool { return true }, func(put func([]persist.StoreCommit) error) error {
		_, err := persist.RestoreRows(&copied, put)
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	restoring := time.Since(began)
	b.ResetTimer()
	_, stores, err := site(table).Copy(ctx, io.Discard)
	for _, s := range stores {
		err = errors.Join(err, s.Err)
	}
	if err != nil || len(stores) != b.N+1 {
		b.Fatalf("%d stores: %v", len(stores), err)
	}
	b.ReportMetric(float64(restoring.Nanoseconds())/float64(b.N), "restore-ns/op")
}
