package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"math/bits"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/sumdb/tlog"
	"pgregory.net/rapid"

	"github.com/claviger/claviger/kds/api"
)

// batchReleases joins releases to one entry.
func batchReleases(t testing.TB, list ...Entry) *Releases {
	t.Helper()
	joining := make([]Joining, len(list))
	for i, e := range list {
		var err error
		if joining[i], err = Join(e); err != nil {
			t.Fatal(err)
		}
	}
	return Together(joining)
}

// genReleases draws key releases for a constraint and for a policy. Some have an outdated basis, and some are duplicates.
func genReleases(rt *rapid.T, p *Policy) (list []Entry) {
	for i := range rapid.IntRange(1, 30).Draw(rt, "releases") {
		if i > 0 && rapid.IntRange(0, 9).Draw(rt, "again") == 0 {
			list = append(list, rapid.SampledFrom(list).Draw(rt, "which"))
			continue
		}
		r := releaseEntry(1)
		r.Leaf = [32]byte{byte(i), 1}
		switch rapid.IntRange(0, 12).Draw(rt, "fault") {
		case 0:
			r.Epoch = 2
		case 1:
			r.NodePolicy = 2
		case 2:
			r.Generation = rapid.Uint64Range(0, 2).Draw(rt, "generation")
		case 3:
			r.CollateralVersion = rapid.Uint64Range(0, 2).Draw(rt, "version")
		case 4:
			r.CollateralKey.CA = "processor"
		}
		if rapid.Bool().Draw(rt, "by constraint") {
			list = append(list, r)
			continue
		}
		e := releaseOf(p, rapid.Uint64Max(3).Draw(rt, "day"), rapid.ByteMax(3).Draw(rt, "build"))
		e.Release = *r
		switch rapid.IntRange(0, 9).Draw(rt, "other") {
		case 0:
			e.Policy = [32]byte{1}
		case 1:
			e.Last = [32]byte{1}
		}
		list = append(list, e)
	}
	return list
}

// A batch of key releases gives the same state, log and results as the same releases in separate entries. Each accepted release
// has an inclusion proof under the batch's head.
func TestPropertyBatchedReleasesEqualSingleReleases(t *testing.T) {
	t.Parallel()
	m := machineWithPolicyAt(t, LevelAudit-1) // the last level with single releases under a policy
	before, start, p := snapshotBytes(t, m), m.Applied(), ordersPolicy(t, m)
	rapid.Check(t, func(rt *rapid.T) {
		alone, many := New(), NewHeads()
		for _, m := range []interface{ Restore(io.Reader) error }{alone, many} {
			if err := m.Restore(bytes.NewReader(before)); err != nil {
				rt.Fatal(err)
			}
		}
		list := genReleases(rt, p)
		results := make([]any, len(list))
		for i, e := range list {
			results[i] = alone.Apply(start+uint64(i)+1, mustEncode(t, e))
		}
		out, ok := many.Apply(start+uint64(len(list)), mustEncode(t, batchReleases(t, list...))).(ReleasedTogether)
		if !ok || len(out.Results) != len(list) {
			rt.Fatalf("apply the batch: %+v, want %d results", out, len(list))
		}
		if !bytes.Equal(snapshotBytes(t, alone), snapshotBytes(t, many.Machine)) {
			rt.Fatal("the states differ")
		}
		first, leaves := alone.Leaves(0)
		if f, l := many.Leaves(0); f != first || !slices.Equal(l, leaves) {
			rt.Fatalf("leaves %x from %d, want %x from %d", l, f, leaves, first)
		}
		proofs := out.Proofs()
		for i, r := range out.Results {
			switch want := results[i].(type) {
			case *Rejected:
				if r != (ReleaseResult{Err: want.Err}) {
					rt.Fatalf("release %d: %+v, alone %v", i, r, want)
				}
			case Released:
				if r != (ReleaseResult{Index: want.Index}) {
					rt.Fatalf("release %d: %+v, alone %+v", i, r, want)
				}
				if err := many.Check(want.Size, want.Root); err != nil {
					rt.Fatalf("release %d has left no head: %v", i, err)
				}
				checkProof(rt, proofs(r.Index), out.Head, r.Index, leafOf(list[i]))
			default:
				rt.Fatalf("single release = %v, want Released or Rejected", want)
			}
		}
	})
}

func leafOf(e Entry) [32]byte {
	if g, ok := e.(*ReleaseGoverned); ok {
		return g.Release.Leaf
	}
	return e.(*Release).Leaf
}

func checkProof(t interface{ Fatalf(string, ...any) }, proof [][32]byte, head Head, index uint64, leaf [32]byte) {
	hashes := make(tlog.RecordProof, len(proof))
	for i, h := range proof {
		hashes[i] = h
	}
	if err := tlog.CheckRecord(hashes, int64(head.Size), head.Root, int64(index), tlog.RecordHash(leaf[:])); err != nil {
		t.Fatalf("leaf %d in a log of %d: %v", index, head.Size, err)
	}
}

// Each key release of a batch succeeds or fails independently. Accepted releases enter the log in the batch's order.
func TestReleasesHaveTheirOwnResults(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	old := releaseOf(ordersPolicy(t, m), 5, 1)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob))
	good, late, moved := releaseOf(ordersPolicy(t, m), 5, 2), releaseEntry(1), releaseEntry(7)
	late.Epoch, late.Leaf = 9, [32]byte{9}
	first := releaseEntry(1)
	size := m.View().Log.Size
	out := mustApply(t, m, auditedBatch(t, first, old, late, good, moved, first)).(ReleasedTogether)
	want := []ReleaseResult{{Index: size}, {Err: ErrPolicyMoved}, {Err: ErrEpoch}, {Index: size + 1}, {Err: ErrCollateral}, {Index: size + 2}}
	if !slices.Equal(out.Results, want) || out.Size != size+3 || m.View().Log != out.Head {
		t.Errorf("%+v, want %+v", out, want)
	}
	if uses := ordersPolicy(t, m).Uses; len(uses) != 1 || uses[0].Day != 5 || !bytes.Equal(uses[0].Measurement, good.Use.Measurement) {
		t.Errorf("the policy was used by %+v, want only the accepted release", uses)
	}
	// A batch is still a valid entry if all its releases fail.
	if out := mustApply(t, m, batchReleases(t, old, late)).(ReleasedTogether); out.Size != size+3 || out.Results[0].Err == nil || out.Results[1].Err == nil {
		t.Errorf("batch of outdated releases: %+v, want two errors and no new leaf", out)
	}
	mustOperate(t, m, &api.Stop{})
	expectRejected(t, "after the end", m, batchReleases(t, first), ErrEnded)
}

// If the log has space for one more leaf, only the first release of a batch succeeds.
func TestReleasesFillTheLog(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	almost := uint64(maxLeaves - 1)
	m.data.log = frontier{size: almost, peaks: make([][32]byte, bits.OnesCount64(almost))}
	out := mustApply(t, m, batchReleases(t, releaseEntry(1), releaseEntry(1))).(ReleasedTogether)
	if out.Size != maxLeaves || out.Results[0].Err != nil || !errors.Is(out.Results[1].Err, ErrFull) {
		t.Errorf("two releases for the last leaf: %+v, want one success and then ErrFull", out)
	}
}

// Join rejects a malformed release, which would otherwise make its whole batch undecodable.
func TestJoinRefusesMalformed(t *testing.T) {
	t.Parallel()
	bad := func(change func(*ReleaseGoverned)) Entry {
		e := releaseOf(&Policy{ID: [32]byte{1}, Last: [32]byte{1}}, 1, 1)
		change(e)
		return e
	}
	for name, e := range map[string]Entry{
		"no release": collateralEntry(1), "no leaf": &Release{Epoch: 1, CollateralKey: sgxCollateralKey}, "no collateral": &Release{Epoch: 1, Leaf: [32]byte{1}},
		"no epoch":      bad(func(e *ReleaseGoverned) { e.Release.Epoch = 0 }),
		"half a policy": bad(func(e *ReleaseGoverned) { e.Last = [32]byte{} }),
		"no policy":     bad(func(e *ReleaseGoverned) { e.Policy, e.Last = [32]byte{}, [32]byte{} }),
		"an empty Use":  bad(func(e *ReleaseGoverned) { e.Use = Use{} }),
		"a short build": bad(func(e *ReleaseGoverned) { e.Use.Measurement = []byte{1} }),
	} {
		if _, err := Join(e); !errors.Is(err, ErrEntry) {
			t.Errorf("%s: %v, want ErrEntry", name, err)
		}
	}
}

// largestBatch returns the largest possible batch of n releases: each has its own decision, with the longest fields.
func largestBatch(n int) *Releases {
	e := &Releases{}
	for i := range n {
		d := Decision{Generation: math.MaxUint64, Use: Use{Day: maxUnix / 86400, Counter: math.MaxUint64, TEE: "azure-snp", Measurement: make([]byte, lenAzure)}}
		d.Basis = Basis{Epoch: math.MaxUint32, NodePolicy: math.MaxUint64, CollateralVersion: math.MaxUint64, Policy: [32]byte{byte(i), 1}, Last: [32]byte{1},
			CollateralKey: CollateralKey{TEE: "sgx", FMSPC: [6]byte{0xff}, CA: "processor"}}
		e.Decisions, e.Leaves = append(e.Decisions, d), append(e.Leaves, DecidedLeaf{Decision: uint64(i), Leaf: [32]byte{1}})
	}
	return e
}

// Any batch of MaxReleases fits an entry, so the batcher only has to count releases.
func TestReleasesFitAnEntry(t *testing.T) {
	t.Parallel()
	if _, err := Decode(mustEncode(t, largestBatch(MaxReleases))); err != nil {
		t.Error(err)
	}
	if _, err := Encode(largestBatch(MaxReleases + 1)); !errors.Is(err, ErrEntry) {
		t.Errorf("one more: %v, want ErrEntry", err)
	}
	one := mustEncode(t, batchReleases(t, slices.Repeat([]Entry{releaseEntry(1)}, MaxReleases)...))
	if len(one) > 300+38*MaxReleases {
		t.Errorf("releases by one decision take %d bytes, want at most %d", len(one), 300+38*MaxReleases)
	}
}

// An older build halts at a batch, so batches are rejected until the feature level shows that no such node is left.
func TestReleasesNeedTheirLevel(t *testing.T) {
	t.Parallel()
	low := genesisEntry(t)
	low.Level = LevelBatches - 1
	m := machineWith(t, low, collateralEntry(1), admitEntry())
	expectRejected(t, "together", m, batchReleases(t, releaseEntry(1)), ErrLevel)
	mustApply(t, m, releaseEntry(1))
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelBatches})
	mustApply(t, m, batchReleases(t, releaseEntry(1)))

	older := buildAt(LevelBatches - 1)
	for i, e := range []Entry{low, rootsEntry(1, 1), collateralEntry(1), admitEntry()} {
		older.Apply(uint64(i+1), mustEncode(t, e))
	}
	if err, _ := older.Apply(9, mustEncode(t, batchReleases(t, releaseEntry(1)))).(error); !errors.Is(err, ErrHalted) || !errors.Is(err, ErrKind) {
		t.Errorf("a batch in an older build: %v, want ErrHalted and ErrKind", err)
	}
}

// This encoding must not change: a node that used another one would fork the log.
func TestReleasesEncoding(t *testing.T) {
	t.Parallel()
	zeros := func(n int) string { return strings.Repeat("00", n) }
	decision := func(policy, last, use string) string {
		collateral := "83" + "63736778" + "46" + "01" + zeros(5) + "68706c6174666f726d" // sgx, the FMSPC, platform
		return "83" + "86" + "01" + "01" + collateral + "01" + "5820" + policy + "5820" + last + "01" + use
	}
	leaf := func(decision string) string { return "82" + decision + "5820" + "0107" + zeros(30) }
	want := "82" + "10" + "82" + // the kind, and two lists
		"82" + decision(zeros(32), zeros(32), "84"+"00"+"00"+"60"+"40") + decision("ee"+zeros(31), "ff"+zeros(31), "84"+"05"+"01"+"63736778"+"5820"+"01"+zeros(31)) +
		"83" + leaf("00") + leaf("01") + leaf("00")
	governed := releaseOf(&Policy{ID: [32]byte{0xee}, Last: [32]byte{0xff}}, 5, 1)
	if got := fmt.Sprintf("%x", mustEncode(t, batchReleases(t, releaseEntry(1), governed, releaseEntry(1)))); got != want {
		t.Errorf("%s, want\n%s", got, want)
	}
}

func BenchmarkReleases(b *testing.B) {
	for _, n := range []int{1, 128} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			m := machineWith(b, genesisEntry(b), collateralEntry(1), admitEntry())
			raw, index := mustEncode(b, batchReleases(b, slices.Repeat([]Entry{releaseEntry(1)}, n)...)), m.Applied()
			b.ReportAllocs()
			for b.Loop() {
				index++
				if err, bad := m.Apply(index, raw).(error); bad {
					b.Fatalf("apply the key releases: %v, want them accepted", err)
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(n*b.N), "ns/release")
		})
	}
}
