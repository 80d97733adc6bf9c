package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/commandtest"
)

type serverConfig struct {
	Listen struct {
		API   string `yaml:"api"`
		Admin string `yaml:"admin"`
	} `yaml:"listen"`
	Data   string `yaml:"data"`
	Public struct {
		Certificate string `yaml:"certificate"`
		Key         string `yaml:"key"`
	} `yaml:"public"`
	Log Log `yaml:"log"`
}

func (s *serverConfig) Resolve(dir string) (err error) {
	if err := Address("listen.api", s.Listen.API); err != nil {
		return err
	}
	s.Data, err = Path("data", s.Data, dir)
	return err
}

func (*serverConfig) RestrictingKeys() []string { return []string{"listen.admin"} }

func TestEmptyRestrictionIsAWarning(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "d.yaml")
	for value, warns := range map[string]bool{"": true, "''": true, "~": true, "':2'": false} {
		if err := os.WriteFile(file, []byte("data: data\nlisten:\n  api: ':1'\n  admin: "+value), 0o600); err != nil {
			t.Fatal(err)
		}
		var out, log strings.Builder
		err := Check(&cli.Streams{Out: &out, Err: &log}, file, func(c *serverConfig) Log { return c.Log }, func(*serverConfig, *Faults) {})
		if err != nil || strings.Contains(out.String(), "d.yaml:4: warning: listen.admin") != warns || strings.Contains(log.String(), "key=listen.admin") != warns {
			t.Errorf("check listen.admin %q: %v: %s%s; want a warning: %t", value, err, &out, &log, warns)
		}
	}
}

func TestCheck(t *testing.T) {
	t.Parallel()
	run := commandtest.Run(func(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
		s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
		return cli.Run(ctx, Command(s, "d CONFIG", "", "", "", func(context.Context, string) error {
			t.Error("--check started the daemon")
			return nil
		}, func(s *cli.Streams, file string) error {
			return Check(s, file, func(c *serverConfig) Log { return c.Log }, func(c *serverConfig, f *Faults) {
				f.Listen("listen.api", c.Listen.API)
				f.Listen("listen.admin", c.Listen.Admin)
				f.Directory("data", c.Data)
				if c.Public.Certificate != "" {
					f.Certificate("public", c.Public.Certificate, c.Public.Key, time.Now())
				}
			})
		}), s, args)
	})
	dir := t.TempDir()
	file := filepath.Join(dir, "d.yaml")
	if err := os.WriteFile(filepath.Join(dir, "taken"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(filepath.Join(dir, "unmounted", "data"), filepath.Join(dir, "link")); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		text string
		code int
		want []string // of the answer
	}{
		"right":                         {"listen: {api: '127.0.0.1:1', admin: '[::1]:0'}\ndata: new/below\n", 0, []string{"d.yaml: ok\n"}},
		"free ports":                    {"listen: {api: '127.0.0.1:0', admin: '127.0.0.1:0'}\ndata: data\n", 0, []string{": ok"}},
		"a log in JSON is none here":    {"listen: {api: ':1'}\ndata: data\nlog: {format: json}\n", 0, []string{"d.yaml: ok\n"}},
		"an address that is not here":   {"listen:\n  api: 192.0.2.7:1\ndata: data\n", 2, []string{"d.yaml:2: listen.api: 192.0.2.7:1: this machine has no such address"}},
		"a port that does not exist":    {"listen:\n  api: ':99999'\ndata: data\n", 2, []string{"d.yaml:2: listen.api: "}},
		"one address twice, and a file": {"listen:\n  api: :1\n  admin: :1\ndata: taken/x\n", 2, []string{"d.yaml:3: listen.admin: :1 is also the address of listen.api", "d.yaml:4: data: "}},
		"a key that is refused":         {"data: data\nlisten:\n  api: nowhere\n", 2, []string{"d.yaml:3: listen.api: "}},
		"a key that is missing":         {"listen:\n  api: :1\n", 2, []string{"d.yaml: data: ", "data is missing"}},
		"a key that does not exist":     {"listen: {api: ':1'}\ndata: data\nfoo: 1\n", 2, []string{"line 3"}},
		"a port twice":                  {"listen:\n  api: 0.0.0.0:1\n  admin: 127.0.0.1:1\ndata: data\n", 2, []string{"d.yaml:3: listen.admin: 127.0.0.1:1 is also the address of listen.api, which is 0.0.0.0:1"}},
		"a port at two addresses":       {"listen: {api: '127.0.0.1:1', admin: '127.0.0.2:1'}\ndata: data\n", 0, []string{"d.yaml: ok\n"}},
		"a port of IPv4 and of IPv6":    {"listen: {api: '0.0.0.0:1', admin: '[::1]:1'}\ndata: data\n", 2, []string{"d.yaml:1: listen.admin: [::1]:1 is also the address of listen.api"}},
		"a link to a disk that is away": {"listen: {api: ':1'}\ndata: link/below\n", 2, []string{"d.yaml:2: data: ", "broken symbolic link"}},
		"no certificate":                {"listen: {api: ':1'}\ndata: data\npublic: {certificate: /nowhere/a.pem, key: /nowhere/b.pem}\n", 0, []string{"d.yaml: ok\n", "d.yaml:3: warning: public: ", "a.pem"}},
		"nothing":                       {"", 2, []string{"d.yaml: "}},
	} {
		if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		code, out, errs := run.Output(t, nil, "--check", file)
		if code != c.code || errs != "" {
			t.Errorf("%s: exit code %d, %s%s; want %d and empty standard error", name, code, out, errs, c.code)
		}
		for _, want := range c.want {
			if !strings.Contains(out, want) {
				t.Errorf("%s: %q is missing in %s", name, want, out)
			}
		}
		if lines := strings.Count(out, "\n"); lines != max(1, strings.Count(strings.Join(c.want, "\n"), "d.yaml")) {
			t.Errorf("%s: %d lines: %s; want one line for each finding", name, lines, out)
		}
		var told Checked
		if code, out, _ := run.Output(t, nil, "--check", "--json", file); code != c.code || json.Unmarshal([]byte(out), &told) != nil || told.OK != (code == 0) || (len(told.Faults) == 0) != told.OK {
			t.Errorf("%s: exit code %d, %s; want %d and a matching JSON report", name, code, out, c.code)
		}
	}
	if code, out, _ := run.Output(t, nil, "--check", filepath.Join(dir, "missing.yaml")); code != 2 || !strings.Contains(out, "does not exist") {
		t.Errorf("check a missing file: exit code %d, %s; want 2 and the cause", code, out)
	}
	if list, err := os.ReadDir(dir); err != nil || len(list) != 3 {
		t.Errorf("a check has written: %v, %v", list, err)
	}
}

func TestAt(t *testing.T) {
	t.Parallel()
	if At("a", nil) != nil {
		t.Error("At(key, nil) returned an error, want nil")
	}
	why := errors.New("why")
	e, ok := errors.AsType[*keyError](At("a", At("a.b", why)))
	if !ok || e.key != "a.b" || !errors.Is(e, why) || e.Error() != "why" {
		t.Errorf("nested At = %+v, want the inner key a.b and the unchanged cause", e)
	}
}

// --check reports a data directory that the current user cannot write to.
func TestCheckReportsAnUnwritableDirectory(t *testing.T) {
	t.Parallel()
	if os.Getuid() == 0 {
		t.Skip("SKIPPED: root may write everywhere")
	}
	var f Faults
	f.Directory("data", "/data-of-others")
	if len(f.list) != 1 {
		t.Errorf("faults of an unwritable directory: %+v, want one", f.list)
	}
}

func TestFailedStartHasTheExitCodeOfCheck(t *testing.T) {
	t.Parallel()
	run := commandtest.Run(func(ctx context.Context, args, _ []string, _ io.Reader, stdout, stderr io.Writer) int {
		s, log := &cli.Streams{Out: stdout, Err: stderr}, func(c *serverConfig) Log { return c.Log }
		return cli.Run(ctx, Command(s, "d CONFIG", "", "", "", func(_ context.Context, file string) error {
			_, logger, err := Load(s, file, log)
			if err != nil {
				return err
			}
			failed := errors.New(`get "https://u:a@Hidden@host": no answer`)
			logger.Warn("waiting", "reason", failed, "at", "https://host?password=Hidden")
			return failed
		}, func(s *cli.Streams, file string) error {
			return Check(s, file, log, func(c *serverConfig, f *Faults) {
				f.Directory("data", c.Data)
				f.Listen("listen.api", c.Listen.API)
				f.AddTolerated("key", io.EOF)
			})
		}), s, args)
	})
	file := filepath.Join(t.TempDir(), "d.yaml")
	if err := os.Symlink("unmounted", filepath.Join(filepath.Dir(file), "link")); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{
		"listen: {api: '192.0.2.7:1'}\ndata: data":         cli.ExitFailed, // the address may come later
		"listen: {api: ':1'}\ndata: link/data":             cli.ExitFailed,
		"listen: {api: ':1'}\ndata: data":                  cli.ExitFailed,
		"listen: {api: ':1'}\ndata: d.yaml/below":          cli.ExitUsage,
		"listen: {api: ':72105'}\ndata: data":              cli.ExitUsage,
		"listen: {api: 'u:a Hidden@host:1'}\ndata: data":   cli.ExitUsage,
		"listen: {api: ':1'}\ndata: 'x://u:a ${Hidden}@b'": cli.ExitUsage,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		var output strings.Builder
		if code := run(t.Context(), []string{file}, nil, nil, &output, &output); code != want || strings.Contains(output.String(), "Hidden") {
			t.Errorf("%s: exit code %d, want %d: %s", text, code, want, &output)
		}
	}
}

func TestFailedSetupDoesNotBlameTheMissingConfiguration(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "d.yaml")
	for flag, wantCode := range map[string]int{"--setup": cli.ExitFailed, "--setup=false": cli.ExitUsage} {
		var output strings.Builder
		s := &cli.Streams{Out: &output, Err: &output}
		start := func(context.Context, string) error { return errors.New("no quote") }
		check := func(s *cli.Streams, file string) error {
			return Check(s, file, func(c *serverConfig) Log { return c.Log }, func(*serverConfig, *Faults) {})
		}
		cmd := Command(s, "d CONFIG", "", "", "", start, check)
		cmd.Flags().Bool("setup", false, "")
		if code := cli.Run(t.Context(), cmd, s, []string{flag, file}); code != wantCode {
			t.Errorf("%s: exit code %d, want %d: %s", flag, code, wantCode, &output)
		}
		if blamed := strings.Contains(output.String(), "does not exist"); blamed != (wantCode == cli.ExitUsage) {
			t.Errorf("%s: the missing file is blamed: %t: %s", flag, blamed, &output)
		}
	}
}
