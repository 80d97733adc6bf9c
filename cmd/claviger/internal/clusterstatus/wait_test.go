package clusterstatus

import (
	"context"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func TestAwaitVotersTellsAnInterruptionFromATimeout(t *testing.T) {
	t.Parallel()
	flags := &connect.Flags{
		Streams: &cli.Streams{Err: io.Discard},
		Cluster: filepath.Join(t.TempDir(), "missing.json"),
		Timeout: 3 * time.Second,
	}
	for cancelAfter, want := range map[time.Duration]string{time.Second: "interrupted: ", time.Minute: "after 3s: "} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			timer := time.AfterFunc(cancelAfter, cancel)
			defer timer.Stop()
			err := AwaitVoters(ctx, flags, 1)
			if err == nil || !strings.HasPrefix(err.Error(), want+flags.Cluster+" does not exist yet") {
				t.Errorf("cancelled after %s: %v, want %q and the reason", cancelAfter, err, want)
			}
		})
	}
}
