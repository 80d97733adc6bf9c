//go:build linux

package main

import (
	"context"
	"errors"
	"log"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// captureConsole collects the init's lines. Tests that use it do not run in parallel.
func captureConsole(t *testing.T) *strings.Builder {
	console := new(strings.Builder)
	log.SetOutput(console)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	return console
}

func failOnError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want an error with %q", err, text)
	}
}

func wantLine(t *testing.T, console *strings.Builder, text string) {
	t.Helper()
	if !strings.Contains(console.String(), text) {
		t.Fatalf("the console lacks %q:\n%s", text, console)
	}
}

func TestRetryPrintsALastingProblemOnceAMinute(t *testing.T) {
	console := captureConsole(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 151*time.Second)
		defer cancel()
		if retryUntilSuccess(ctx, func() error { return errors.New("no disk") }) {
			t.Error("a step that always fails has succeeded")
		}
	})
	if n := strings.Count(console.String(), "no disk"); n != 3 {
		t.Errorf("%d lines in 151 seconds:\n%s; want 3", n, console)
	}
}

func TestDaemonRestartsAsInTheUnit(t *testing.T) {
	for final, reason := range map[int]string{0: "it has finished", 2: "its configuration is invalid", 3: "the node is no longer a member of the cluster"} {
		console := captureConsole(t)
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			begin, codes := time.Now(), []int{1, -1, final} // -1 is an end by a signal
			var starts []time.Duration
			superviseDaemon(ctx, "daemon", func() (int, error) {
				starts = append(starts, time.Since(begin))
				return codes[len(starts)-1], errors.New("ended")
			})
			if !slices.Equal(starts, []time.Duration{0, 30 * time.Second, time.Minute}) || time.Since(begin) != time.Hour {
				t.Errorf("exit code %d: starts at %v, and the init stayed for %v; want a start every 30 seconds, and an init that stays for the hour", final, starts, time.Since(begin))
			}
		})
		wantLine(t, console, reason)
	}
}

func TestDaemonIsNotRestartedAfterThePowerButton(t *testing.T) {
	console := captureConsole(t)
	ctx, press := context.WithCancel(t.Context())
	superviseDaemon(ctx, "daemon", func() (int, error) {
		press()
		return 1, errors.New("ended")
	})
	wantLine(t, console, "daemon has stopped")
	if strings.Count(console.String(), "starting") != 1 {
		t.Errorf("want exactly one start on the console:\n%s", console)
	}
}

// The init's profiles repeat settings of the systemd units. A change to a unit must also be made in its profile.
func TestProfilesMatchTheSystemdUnits(t *testing.T) {
	for name, unit := range map[string]string{"node": "clavigerd", "node-disk": "clavigerd", "functions": "claviger-fn"} {
		text, err := os.ReadFile("../../deploy/systemd/" + unit + ".service")
		failOnError(t, err)
		values := func(key string) (all []string) {
			for _, m := range regexp.MustCompile(`(?m)^`+key+`=-?(.*)$`).FindAllStringSubmatch(string(text), -1) {
				all = append(all, m[1])
			}
			return all
		}
		p := profiles[name]
		for key, want := range map[string]string{
			"ExecStart":           unit + " " + p.command[len(p.command)-1],
			"StateDirectory":      strings.TrimPrefix(p.folder, "/var/lib/"),
			"RestartSec":          restartDelay.String(),
			"AmbientCapabilities": "CAP_DAC_OVERRIDE",
			"Environment":         "GOTRACEBACK=crash",
		} {
			if got := values(key); !slices.Equal(got, []string{want}) {
				t.Errorf("%s: the unit has %s=%q, and the init %q", name, key, got, want)
			}
		}
		if p.usesJIT == slices.Contains(values("MemoryDenyWriteExecute"), "yes") {
			t.Errorf("%s differs from the unit in MemoryDenyWriteExecute", name)
		}
		for _, device := range values("DeviceAllow") {
			if !slices.Contains(daemonDevices, strings.TrimSuffix(device, " rw")) {
				t.Errorf("%s lacks the device %s", name, device)
			}
		}
		if _, err := os.Stat("../../deploy/image/mkosi.profiles/" + name + ".conf"); err != nil {
			t.Error(err)
		}
	}
}
