//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

func TestUserAndGroupByNameOrNumber(t *testing.T) {
	for text, want := range map[string][2]int{"root": {0, 0}, "0:7": {0, 7}, "1765532": {1765532, 1765532}, "1765532:root": {1765532, 0}} {
		if a, err := lookUpAccount(text); err != nil || [2]int{a.uid, a.gid} != want {
			t.Errorf("lookUpAccount(%s) = %+v, %v; want the ids %v", text, a, err, want)
		}
	}
	// The kernel reads -1 as "keep the current id".
	for _, text := range []string{"no-such-user", "0:no-such-group", "0:", ":0", "-1", "4294967295", "4294967296", "0:4294967295"} {
		if a, err := lookUpAccount(text); err == nil {
			t.Errorf("%s is accepted as %+v", text, a)
		}
	}
}

func TestWaitForApproversDoesNotBlameTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var warnings []string
		s := &session{timeout: startTimeout, warn: func(text string) { warnings = append(warnings, text) }}
		err := s.withTimeout(t.Context(), func(context.Context) error { return fmt.Errorf("version 1 is disabled%w", workloadkeys.ErrDisabled) })
		if !errors.Is(err, workloadkeys.ErrDisabled) || len(warnings) != 1 || !strings.Contains(warnings[0], "disabled") {
			t.Errorf("withTimeout returned %v and warned %q; want ErrDisabled and one warning about it", err, warnings)
		}
	})
}

func TestOrphansAreReaped(t *testing.T) {
	testtier.Long(t)
	start := func(script string) int {
		pid, err := syscall.ForkExec("/bin/sh", []string{"sh", "-c", script}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return pid
	}
	// The program ends when the other child is gone. A zombie would still take signals.
	program := start(fmt.Sprintf("ulimit -t 20; while kill -0 %d; do :; done; exit 7", start("exit 3")))
	if err := waitForProgram(program, true, nil); err != cli.Ended(7) {
		t.Errorf("got %v, want the program's exit code", err)
	}
}

func TestKeyStatusShowsADispute(t *testing.T) {
	for _, disputed := range []bool{false, true} {
		var hold workloadkeys.HoldView
		hold.Version.Counter, hold.Stamp.Disputed = 1, disputed
		var out strings.Builder
		(&runKeyResult{Version: hold.Version, Refused: refusalOf(&hold)}).printTable(&out)
		if strings.Contains(out.String(), "REFUSED") != disputed {
			t.Errorf("disputed = %t, want REFUSED exactly for a dispute:\n%s", disputed, &out)
		}
	}
}
