package history

import (
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

func TestWritesAreOrderedByEpochFirst(t *testing.T) {
	noon := time.Date(2027, 1, 4, 12, 0, 0, 0, time.UTC)
	later := noon.Add(time.Hour)
	for name, c := range map[string]struct {
		write  Write
		stored api.SecretInfo
		want   int
	}{
		"the same write":                     {Write{2, 1, noon}, api.SecretInfo{Version: 2, Epoch: 1, Time: later}, 0},
		"its number is used again":           {Write{2, 1, noon}, api.SecretInfo{Version: 2, Epoch: 2, Time: noon}, -1},
		"a lower number after a loss":        {Write{3, 1, noon}, api.SecretInfo{Version: 2, Epoch: 2, Time: noon}, -1},
		"lost, although a clock was ahead":   {Write{3, 1, noon}, api.SecretInfo{Version: 2, Epoch: 1, Time: later}, 1},
		"an old receipt, without a recovery": {Write{2, 0, noon}, api.SecretInfo{Version: 2, Epoch: 1, Time: later}, 0},
		"an old receipt, and a later write":  {Write{2, 0, noon}, api.SecretInfo{Version: 2, Epoch: 2, Time: later}, -1},
		"a secret that was never stored":     {Write{}, api.SecretInfo{}, 0},
	} {
		if got := c.write.Compare(c.stored); got != c.want {
			t.Errorf("%s: Compare = %d, want %d", name, got, c.want)
		}
	}
}
