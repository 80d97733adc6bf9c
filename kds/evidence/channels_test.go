package evidence

import (
	"bytes"
	"runtime"
	"testing"
)

func TestChannelKeepsItsJudgementUntilItEnds(t *testing.T) {
	w := newWorld(t, nil)
	w.judge.memory.quotes = nil // as if other evidence displaced every entry
	q, bundle := bytes.Clone(newQuote(t, w.newPlatform("one"))), w.currentBundle()
	w.wantAccepted("replicates", q, bundle, ForChannel)
	w.wantAccepted("is remembered", q, bundle, ForChannel)
	before := w.countVerifications()
	w.wantAccepted("again", q, bundle, ForChannel)
	if w.countVerifications() != before {
		t.Error("the quote was verified again")
	}
	q[200] ^= 1
	if _, err := w.judge.Assess(t.Context(), q, bundle, ForChannel); err == nil {
		t.Error("a forged quote at the same address was accepted")
	}
	address := addressOf(q)
	for range 1000 {
		runtime.GC()
		if _, kept := w.judge.memory.channels.byAddress.Load(address); !kept {
			return
		}
	}
	t.Error("the cache entry remains after the quote's memory was released")
}
