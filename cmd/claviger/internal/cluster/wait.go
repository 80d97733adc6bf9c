package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

const (
	awaitInterval = 200 * time.Millisecond
	awaitAttempt  = 5 * time.Second // for one look, also at a machine that is busy
)

// await returns when the cluster file is there and so many nodes vote, with one that leads. It says what it waits for, and when the time
// is up what to do about it.
func await(ctx context.Context, f *connect.Flags, voters int) error {
	if voters < 1 || voters > api.MaxMembers {
		return cli.Usagef("--wait %d: specify the number of voters, 1 to %d", voters, api.MaxMembers)
	}
	if f.Timeout <= 0 {
		return cli.Usagef("--timeout %s: use a duration above zero, such as 30s", f.Timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	tick := time.NewTicker(awaitInterval)
	defer tick.Stop()
	said, speak := "", time.Now().Add(connect.Silence)
	deadline, _ := ctx.Deadline()
	for missing := error(nil); ; {
		reason, err := awaited(ctx, f, voters)
		if err != nil || reason == nil {
			return err
		}
		if missing == nil || (ctx.Err() == nil && time.Now().Before(deadline)) { // a request that was cut short says nothing about the cluster
			missing = reason
		}
		if text := missing.Error(); text != said && !f.Streams.JSON && time.Now().After(speak) {
			said = text
			fmt.Fprintf(f.Streams.Err, "waiting, up to %s: %s\n", f.Timeout, cli.Plain(text))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("after %s: %w", f.Timeout, missing)
		}
	}
}

// awaited says what is not there yet, with what to do if it does not come, or returns an error that no waiting mends.
func awaited(ctx context.Context, f *connect.Flags, voters int) (missing, err error) {
	t, err := f.Open()
	if errors.Is(err, connect.ErrDevStopped) {
		return err, nil
	}
	if _, err := os.Stat(f.ClusterFile()); errors.Is(err, fs.ErrNotExist) {
		if _, err := f.World(); err != nil {
			return nil, err
		}
		return fmt.Errorf("%s does not exist yet: the first node writes it during bootstrap. Check that a node was started with --genesis, and look in its log for errors such as a port that is in use", f.ClusterFile()), nil
	}
	if err != nil { // the file may have come since
		if t, err = f.Open(); err != nil {
			return nil, err
		}
	}
	c, err := t.Client(nil)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, awaitAttempt)
	defer cancel()
	now, err := c.Cluster(ctx)
	if err != nil {
		if t.World != nil {
			return fmt.Errorf("%w\nIf all nodes of this simulated cluster were stopped, it is gone: 'claviger sim init --again DIR' makes a new world", connect.Unreached(err)), nil
		}
		return connect.Unreached(err), nil
	}
	have, leads := 0, false
	for _, m := range now.Members {
		if m.Voter {
			have++
		}
		leads = leads || m.Leader
	}
	switch {
	case have < voters:
		return fmt.Errorf("%d of %d nodes vote; the logs of the others say what they wait for", have, voters), nil
	case !leads:
		return errors.New("there is no leader yet"), nil
	}
	var silent []string
	for i, h := range healthOf(ctx, &connect.View{Target: t, Client: c}, now.Members) {
		if now.Members[i].Voter && !h.Counts() {
			silent = append(silent, fmt.Sprintf("%s at %s", h.Slot, now.Members[i].APIAddr))
		}
	}
	if have-len(silent) < voters {
		return fmt.Errorf("%d of %d nodes vote and answer; no answer from %s", have-len(silent), voters, strings.Join(silent, ", ")), nil
	}
	return nil, nil
}
