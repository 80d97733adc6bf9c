package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/govern"
)

// BenchmarkRegisterStep makes steps in a state with many registers, the way that Apply does.
func BenchmarkRegisterStep(b *testing.B) {
	for _, many := range []int{1000, 100_000} {
		b.Run(fmt.Sprint(many), func(b *testing.B) {
			s := manyRegisters(b, many)
			i := 0
			for b.Loop() {
				e := numberedSwap(i % many)
				e.Version = uint64(i/many) + 2
				if _, err := s.applyStep(&e, true, 1); err != nil {
					b.Fatal(err)
				}
				i++
			}
		})
	}
}

// BenchmarkStepRegisters applies entries of 1 or 128 swaps, which cycle through 256 rollback registers.
func BenchmarkStepRegisters(b *testing.B) {
	for _, n := range []int{1, 128} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			m := machineWith(b, genesisEntry(b), collateralEntry(1), admitEntry())
			by, id, entries := currentBasis(m), bindingOfConstraint(b, "C:aa"), make([][]byte, b.N)
			for i := range entries {
				e := &StepRegisters{Bases: []Basis{by}}
				for j := range n {
					at := i*n + j
					e.Steps = append(e.Steps, newStep(StepSwap, id, fmt.Sprint("db", at%256), uint64(at/256)+1, 1))
				}
				entries[i] = mustEncode(b, e)
			}
			index := m.Applied()
			b.ReportAllocs()
			b.ResetTimer()
			before := processorTime()
			for i, raw := range entries {
				done, ok := m.Apply(index+uint64(i)+1, raw).(Stepped)
				if !ok || done.Results[n-1].Err != nil {
					b.Fatalf("apply the steps: %+v, want the last one to succeed", done)
				}
			}
			b.ReportMetric(float64((processorTime()-before).Nanoseconds())/float64(n*b.N), "cpu-ns/step")
		})
	}
}

// processorTime is what this process has used.
func processorTime() time.Duration {
	var used syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &used) != nil {
		return 0
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// numberedSwap is the first swap of a register; every thousand belong to another binding.
func numberedSwap(i int) RegisterStep {
	e := RegisterStep{Kind: StepSwap, Version: 1, Digest: [32]byte{1}}
	e.Binding = sha256.Sum256(binary.BigEndian.AppendUint64(nil, uint64(i/1000)))
	e.Name = sha256.Sum256(binary.BigEndian.AppendUint64(nil, uint64(i)))
	return e
}

func manyRegisters(t testing.TB, n int) *registers {
	s := &registers{}
	for i := range n {
		e := numberedSwap(i)
		if _, err := s.applyStep(&e, true, 1); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

var (
	registersInBench = flag.Int("registers", 100_000, "how many registers BenchmarkMemory has")
	policiesInBench  = flag.Int("policies", 10_000, "and how many policies")
)

// BenchmarkMemory measures what a node keeps in memory of a large cluster, also while a snapshot in memory is restored.
func BenchmarkMemory(b *testing.B) {
	for b.Loop() {
		before := heapMegabytes()
		m := machineWith(b, genesisEntry(b))
		fillPolicies(b, &m.data, *policiesInBench)
		policies := heapMegabytes()
		m.data.registers = *manyRegisters(b, *registersInBench)
		registers := heapMegabytes()
		w, err := m.Snapshot()
		if err != nil {
			b.Fatal(err)
		}
		var pieces chunks
		start := time.Now()
		if _, err := w.WriteTo(&pieces); err != nil {
			b.Fatal(err)
		}
		snapshot, took := heapMegabytes(), time.Since(start)
		start = time.Now()
		other := New()
		if err := other.Restore(pieces.newReader()); err != nil {
			b.Fatal(err)
		}
		b.Logf("%d policies take %d MB, %d registers %d MB, the snapshot %d MB, written in %v; another state read from it %d MB, in %v", *policiesInBench, policies-before,
			*registersInBench, registers-policies, snapshot-registers, took.Round(time.Millisecond), heapMegabytes()-snapshot, time.Since(start).Round(time.Millisecond))
		b.ReportMetric(float64(snapshot-before), "MB")
		runtime.KeepAlive(m)
		runtime.KeepAlive(other)
		runtime.KeepAlive(pieces)
	}
}

// heapMegabytes is what is in use, in MB.
func heapMegabytes() int {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return int(s.HeapAlloc >> 20)
}

// chunks stores a snapshot in pieces of 64 KiB, as replication does.
type chunks [][]byte

func (c *chunks) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		n := min(len(rest), 64<<10)
		*c, rest = append(*c, bytes.Clone(rest[:n])), rest[n:]
	}
	return len(p), nil
}

func (c chunks) newReader() io.Reader {
	var all []io.Reader
	for _, piece := range c {
		all = append(all, bytes.NewReader(piece))
	}
	return io.MultiReader(all...)
}

// fillPolicies adds n typical policies directly to the state, without verifying signatures.
func fillPolicies(t testing.TB, d *data, n int) {
	for i := range n {
		doc := policyDocument(3, func(d *govern.Document) { d.Policy = fmt.Sprintf("acme/app-%d", i) })
		text := createStatement(t, doc)
		id := govern.Hash(text)
		floors, err := doc.Follow(nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		p := &Policy{ID: id, Name: doc.Policy, Accepted: 1, Last: id, Counter: 1, Floors: floors,
			InForce: Step{Number: 1, Time: 1, Statement: text, Signatures: [][]byte{make([]byte, 180)}}}
		if err := d.policies.putWithin(p, MaxGoverned); err != nil {
			t.Fatal(err)
		}
	}
}
