package kdsd

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/raftstore"
)

var (
	one = raftstore.ServerID(bytes.Repeat([]byte{0x11}, 32))
	two = raftstore.ServerID(bytes.Repeat([]byte{0x22}, 32))
)

// A recovery accepts a single archive, or a data directory with all its archives. It also finds the wrapped keys and final
// statements beside them.
func TestRecoveryFindsArchives(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	for _, dir := range []string{one.String(), "attempt-2/" + two.String(), "recovery", "attempt-x"} {
		if err := os.MkdirAll(filepath.Join(data, dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	last := node.WrappedFile(3, [32]byte{7})
	for _, name := range []string{node.WrappedFile(1, [32]byte{5}), last, node.WrappedFile(3, [32]byte{6}), last + ".new", "final-" + two.String() + ".json"} {
		if err := os.WriteFile(filepath.Join(data, name), []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r := &Recovery{Archives: []string{data}}
	dirs, err := r.archiveDirs()
	slices.Sort(dirs)
	if want := []string{filepath.Join(data, one.String()), filepath.Join(data, "attempt-2", two.String())}; err != nil || !slices.Equal(dirs, want) {
		t.Fatalf("archives of a data directory: %q, %v; want %q", dirs, err, want)
	}
	wrapped, finals := findFilesBesideArchives(dirs)
	if len(wrapped) != 3 || len(finals) != 1 || filepath.Base(wrapped[2]) != last {
		t.Errorf("wrapped %q, finals %q; want 3 that end with %s, and 1", wrapped, finals, last)
	}
	single := filepath.Join("elsewhere", one.String()) // need not exist, because it may be on an archive server
	if dirs, err := (&Recovery{Archives: []string{single}}).archiveDirs(); err != nil || len(dirs) != 1 {
		t.Errorf("archives of a single path: %q, %v; want one", dirs, err)
	}
	many := t.TempDir()
	for i := range node.MaxArchives + 1 {
		if err := os.Mkdir(filepath.Join(many, raftstore.ServerID{byte(i), 1}.String()), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for name, r := range map[string]*Recovery{
		"too many":            {Archives: []string{many}},
		"no such directory":   {Archives: []string{filepath.Join(data, "none")}},
		"no archive below it": {Archives: []string{filepath.Join(data, "recovery")}},
	} {
		if dirs, err := r.archiveDirs(); err == nil {
			t.Errorf("%s: archiveDirs = %q, want an error", name, dirs)
		}
	}
}

func TestModes(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]Mode{
		"": Join, "--genesis": Found, "--genesis --without-recovery-key": FoundDoomed, "--recover": Recover, "--rehearse": Rehearse,
		"--genesis --recover": -1, "--genesis --rehearse": -1, "--recover --rehearse": -1, "--without-recovery-key": -1, "--recover --without-recovery-key": -1,
	} {
		var f ModeFlags
		flags := pflag.NewFlagSet("clavigerd", pflag.ContinueOnError)
		f.Register(flags)
		if err := flags.Parse(strings.Fields(args)); err != nil {
			t.Fatal(err)
		}
		m, err := f.Mode()
		if want >= 0 && (m != want || err != nil) {
			t.Errorf("the flags %q select mode %d, %v; want %d", args, m, err, want)
		}
		if want < 0 && err == nil {
			t.Errorf("the flags %q select mode %d, want an error", args, m)
		}
	}
}

// An interrupted bootstrap, recovery or rehearsal must not exit with success.
func TestInterruptedCeremonyIsAnError(t *testing.T) {
	t.Parallel()
	ready := make(chan struct{})
	close(ready)
	for mode := Join; mode <= Rehearse; mode++ {
		if err := mode.unfinishedError(nil); (err == nil) != (mode == Join) {
			t.Errorf("mode %d, stopped early: %v; want an error in every mode but Join", mode, err)
		}
		if err := mode.unfinishedError(ready); err != nil {
			t.Errorf("mode %d, stopped as a member: %v", mode, err)
		}
	}
}

// On hardware, a bootstrap needs either recipients for the recovery shares or --without-recovery-key. Only the simulator writes
// plaintext shares.
func TestBootstrapRequiresShareRecipients(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	clear := func([]kds.Share) error { return nil }
	for name, c := range map[string]struct {
		recipients []string
		platform   Platform
		mode       Mode
		says       string // of the refusal; empty: none
		files      bool
	}{
		"hardware":                        {nil, Platform{}, Found, "lost permanently", false},
		"hardware, and told so":           {nil, Platform{}, FoundDoomed, "", false},
		"hardware with recipients":        {[]string{"age1"}, Platform{}, Found, "", true},
		"recipients, and told otherwise":  {[]string{"age1"}, Platform{}, FoundDoomed, "remove one", false},
		"simulator":                       {nil, Platform{Shares: clear}, Found, "", false},
		"simulator with recipients":       {[]string{"age1"}, Platform{Shares: clear}, Found, "", true},
		"simulator without recovery keys": {nil, Platform{Shares: clear}, FoundDoomed, "", false},
	} {
		config := &Config{Data: t.TempDir(), Genesis: &Genesis{}}
		config.Genesis.Operators.Recipients = c.recipients
		g := new(node.Genesis)
		err := config.setShareDelivery(g, c.platform, c.mode, log)
		if c.says == "" && err != nil {
			t.Errorf("%s: setShareDelivery: %v, want success", name, err)
		}
		if c.says != "" && (err == nil || !strings.Contains(err.Error(), c.says)) {
			t.Errorf("%s: setShareDelivery: %v, want an error with %q", name, err, c.says)
		}
		plain := c.platform.Shares != nil && c.mode == Found && c.recipients == nil
		if (g.ShareFiles != nil) != c.files || len(g.Recipients) > 0 != c.files || (g.Shares != nil) != plain {
			t.Errorf("%s: %+v; want encrypted share files: %t, plaintext shares: %t", name, g, c.files, plain)
		}
	}
}
