package fn

import (
	"encoding/json"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
)

// slowHost is a function host that answers after this delay.
type slowHost time.Duration

func (d slowHost) RoundTrip(*http.Request) (*http.Response, error) {
	time.Sleep(time.Duration(d))
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

// While a slow function runs, the progress message names the function host, and not the cluster.
func TestWaitingForAFunction(t *testing.T) {
	for took, want := range map[time.Duration]string{
		time.Second:     "",
		5 * time.Second: "waiting for the answer of the function host at fn.example:7401, for at most 30s\n",
	} {
		synctest.Test(t, func(t *testing.T) {
			var errs strings.Builder
			f := &connect.Flags{Streams: &cli.Streams{Err: &errs}, Timeout: 30 * time.Second}
			ctx, cancel, err := f.Limited(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			defer cancel()
			r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://fn.example:7401/v1/x", nil)
			if err != nil {
				t.Fatal(err)
			}
			resp, err := hostTransport{f, slowHost(took)}.RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if errs.String() != want {
				t.Errorf("an answer after %v: %q, want %q", took, errs.String(), want)
			}
		})
	}
}

func TestHostURL(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"http://127.0.0.1:7401": "", "https://fn.example/": "",
		"127.0.0.1:7401": "write http://127.0.0.1:7401", "localhost:7401": "write http://localhost:7401", "//a": "write http://a",
		"": "write http://", "ftp://a": "use the form http://127.0.0.1:7401", "http://": "use the form",
	} {
		err := checkHostURL("--host", text)
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

// If a project exceeds the simulator's default limits, the error suggests a 'claviger dev' command whose flags raise them far enough.
func TestLimitsOfDev(t *testing.T) {
	t.Parallel()
	s := &cli.Streams{Env: []string{connect.SimVariable + "=world.json"}}
	f := &fnFlags{cluster: connect.Flags{Streams: s}}
	wants := fnsettings.Limits{Memory: "256MiB", Time: "30s", Bundle: "1500KiB", Arguments: "2MiB", Result: "3MiB"}
	asked, err := wants.Parse("")
	if err != nil {
		t.Fatal(err)
	}
	refusal := f.withDevLimitAdvice(client.ErrQuota, asked).Error()
	_, command, found := strings.Cut(refusal, "'claviger dev ")
	if !found {
		t.Fatalf("the refusal names no command: %s", refusal)
	}
	cmd, l := &cobra.Command{}, fnsettings.DevLimits{}
	l.Register(cmd)
	if err := cmd.ParseFlags(strings.Fields(strings.TrimSuffix(command, "'"))); err != nil {
		t.Fatal(err)
	}
	most, snapshot, storage, err := l.Parse()
	if err != nil {
		t.Fatalf("parse the suggested flags %q: %v", command, err)
	}
	if most.Memory < asked.Memory || most.Time < asked.Time {
		t.Errorf("%q allows %+v, want at least the memory and time of %+v", command, most, asked)
	}
	if most.Bundle < asked.Bundle || most.Arguments < asked.Arguments || most.Result < asked.Result {
		t.Errorf("%q allows %+v, want at least the sizes of %+v", command, most, asked)
	}
	if snapshot != 0 || storage != 0 {
		t.Errorf("%q sets the snapshot limit %v and the storage limit %v, want neither", command, snapshot, storage)
	}
	if got := f.withDevLimitAdvice(engine.ErrSnapshot, asked).Error(); !strings.Contains(got, "claviger dev --snapshot 32MiB") {
		t.Errorf("advice for a large snapshot = %q, want --snapshot 32MiB", got)
	}
	if got := (&fnFlags{cluster: connect.Flags{Streams: &cli.Streams{}}}).withDevLimitAdvice(client.ErrQuota, asked); got != client.ErrQuota {
		t.Errorf("without the simulator: got %v, want ErrQuota without advice", got)
	}
	for flag, want := range map[string]string{
		"--memory=1GiB": "512 MiB", "--memory=64": "not a valid size", "--time=10m": "5m0s", "--snapshot=1GiB": "--snapshot: at most 64MiB", "--storage=x": "--storage",
	} {
		cmd, l := &cobra.Command{}, fnsettings.DevLimits{}
		l.Register(cmd)
		if err := cmd.ParseFlags([]string{flag}); err != nil {
			t.Fatal(err)
		}
		if _, _, _, err := l.Parse(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", flag, err, want)
		}
	}
}

// The command warns if the settings name a function that the code does not export. A scheduled call of it would fail unnoticed.
func TestSettingsNameMissingFunctions(t *testing.T) {
	t.Parallel()
	var errs strings.Builder
	settings := client.Settings{Schedules: []client.Schedule{{Function: "tidy"}, {Function: "get"}}, Callers: []client.Caller{{Functions: []string{"list"}}}}
	(&fnCode{exports: []string{"get"}}).warnOfMissingFunctions(&cli.Streams{Err: &errs}, settings)
	(&fnCode{}).warnOfMissingFunctions(&cli.Streams{Err: &errs}, settings) // the exports are unknown, so this adds no warning
	if got := errs.String(); strings.Count(got, "\n") != 2 || !strings.Contains(got, "schedules names the function tidy") || !strings.Contains(got, "callers names the function list") {
		t.Errorf("warnings = %q, want one about tidy and one about list", got)
	}
}

func TestEmptyLogSaysWhy(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		project  fnSettings
		deployed string
		want     string
	}{
		"never asked for":  {fnSettings{}, "", "write 'logs: owner' into project.yaml"},
		"not yet deployed": {fnSettings{Logs: "owner"}, "", "takes effect when you deploy"},
		"nobody called":    {fnSettings{Logs: "owner"}, "owner", "no entries yet"},
		"only schedules":   {fnSettings{Schedules: []fnSchedule{{Call: "f"}}}, "", "no entries yet"},
	} {
		dir := t.TempDir()
		raw, err := json.Marshal((*storedDeployment)(&fnDeployment{Project: "p", Logs: c.deployed}))
		if err != nil {
			t.Fatal(err)
		}
		clitest.Write(t, filepath.Join(dir, deploymentFile), string(raw))
		o := &ownerSession{fnFlags: &fnFlags{dir: dir}, project: &fnProject{fnSettings: c.project}}
		if got := o.explainEmptyLog(&cli.Streams{}); !strings.Contains(got, c.want) {
			t.Errorf("%s: explanation = %q, want it to contain %q", name, got, c.want)
		}
	}
}
