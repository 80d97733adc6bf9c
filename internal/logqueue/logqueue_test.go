package logqueue

import (
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// While nothing reads the output, the queue fills and drops the last seven lines. It later reports their number, as text or as JSON to
// match the other lines.
func TestStuckReaderDoesNotBlockLogging(t *testing.T) {
	for start, notice := range map[string]string{"t": "lines=7\n", "{": `"lines":7}` + "\n"} {
		synctest.Test(t, func(t *testing.T) {
			console, out := io.Pipe()
			w, before := &Writer{Out: out}, Overflowed.Load()
			fmt.Fprintln(w, "first")
			w.Flush()
			want := []byte("first\n")
			for i := range maxQueued/1024 + 7 {
				line := fmt.Appendf(nil, "%s%1022d\n", start, i)
				w.Write(line)
				if i < maxQueued/1024 {
					want = append(want, line...)
				}
			}
			go func() { w.Flush(); out.Close() }()
			got, _ := io.ReadAll(console)
			if rest, ok := strings.CutPrefix(string(got), string(want)); !ok || !strings.HasSuffix(rest, notice) || Overflowed.Load()-before != 7 {
				t.Errorf("%d lines were dropped, and the log ends with %.200q", Overflowed.Load()-before, rest)
			}
		})
	}
}

func TestRepeatedWarningsAreSuppressed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log, before := Limit(slog.NewTextHandler(&out, nil)), Suppressed.Load()
		for i := range maxRepeats + 9 {
			log.With("i", i).Warn(fmt.Sprint("refused port ", i))
			log.Info("served")
		}
		log.Warn("rare")
		time.Sleep(time.Minute)
		log.Warn("refused port 1")
		for text, want := range map[string]int{"refused": maxRepeats + 1, "served": maxRepeats + 9, "rare": 1, "suppressed=9": 1} {
			if got := strings.Count(out.String(), text); got != want || Suppressed.Load()-before != 9 {
				t.Errorf("%d lines with %q, want %d; %d suppressed", got, text, want, Suppressed.Load()-before)
			}
		}
		for i := range 2 * maxMessages {
			log.Warn(strings.Repeat("x", i))
		}
		if n := len(log.Handler().(limited).repeats.windows); n > maxMessages+1 {
			t.Errorf("%d messages are remembered", n)
		}
	})
}

func TestErrorIsWrittenBeforeAnExitWithoutFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		w := &Writer{Out: &out}
		log := LimitAndAwaitErrors(slog.NewTextHandler(w, nil), w).With("app", "a")
		log.Error("no database")
		if !strings.Contains(out.String(), "no database") {
			t.Error("the line is still queued")
		}
		console, stuck := io.Pipe()
		defer console.Close()
		w.Out = stuck
		start := time.Now()
		log.Error("no database")
		if time.Since(start) > errorWait {
			t.Errorf("a stuck reader delayed the caller by %s", time.Since(start))
		}
	})
}
