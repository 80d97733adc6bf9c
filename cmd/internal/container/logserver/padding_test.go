package logserver

import (
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// trafficRecorder notes what the host can see of a response: the time and the size of each write.
type trafficRecorder struct {
	*httptest.ResponseRecorder
	start  time.Time
	writes []string
}

func (r *trafficRecorder) Write(data []byte) (int, error) {
	r.writes = append(r.writes, fmt.Sprint(time.Since(r.start), " ", len(data)))
	return len(data), nil
}

func TestTrafficDoesNotDependOnShortLines(t *testing.T) {
	for _, lines := range [][]string{nil, {"a"}, {"login failed", strings.Repeat("b", 5000), "c"}} {
		synctest.Test(t, func(t *testing.T) {
			traffic := &trafficRecorder{ResponseRecorder: httptest.NewRecorder(), start: time.Now()}
			end := time.After(2500 * time.Millisecond)
			streamValues(traffic, func(send func(string) error) error {
				for _, line := range lines {
					time.Sleep(400 * time.Millisecond)
					if err := send(line); err != nil {
						return err
					}
				}
				<-end
				return nil
			})
			want := []string{"1s 8192", "2s 8192", "2.5s 8192"}
			if !slices.Equal(traffic.writes, want) {
				t.Errorf("with %d lines: writes = %q, want %q", len(lines), traffic.writes, want)
			}
		})
	}
}
