package interrupt

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Interrupts are ignored during Hold. After it, the first one leads to a notice, and another after the grace period exits.
func TestSecondInterruptEndsTheProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		interrupts, events := make(chan os.Signal), make(chan string, 8)
		go watchInterrupts(t.Context(), interrupts, func() { events <- "notice" }, func() { events <- "exit" })
		press := func(times int, want ...string) {
			t.Helper()
			for range times {
				interrupts <- os.Interrupt
			}
			time.Sleep(2 * gracePeriod)
			var got []string
			for len(events) > 0 {
				got = append(got, <-events)
			}
			if !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		release := Hold()
		press(1)
		release()
		press(2, "notice") // one Ctrl+C that arrives twice
		press(1, "exit")
	})
}
