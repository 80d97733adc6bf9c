package fnd

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

func validConfig() Config {
	var c Config
	c.Listen.API, c.Listen.Admin, c.Data, c.Cluster = "127.0.0.1:1", "127.0.0.1:2", "data", "cluster.json"
	return c
}

// By default no owner may deploy. A list of owners cannot be combined with OpenToAnyOwner.
func TestOnlyListedOwnersMayDeploy(t *testing.T) {
	t.Parallel()
	c := validConfig()
	if a, err := c.parseAccess(); err != nil || a.Anyone || len(a.Owners) != 0 {
		t.Errorf("default access: %+v, %v; want no owner allowed", a, err)
	}
	key := strings.Repeat("ab", 32)
	c.Owners = []string{key, strings.ToUpper(key)}
	if a, err := c.parseAccess(); err != nil || a.Anyone || len(a.Owners) != 2 || a.Owners[0][0] != 0xab {
		t.Errorf("two owners: %+v, %v; want exactly those two", a, err)
	}
	c.OpenToAnyOwner = true
	if a, err := c.parseAccess(); !errors.Is(err, daemon.ErrConfig) || a.Anyone {
		t.Errorf("owners with OpenToAnyOwner: %+v, %v; want ErrConfig", a, err)
	}
	c.Owners = nil
	if a, err := c.parseAccess(); err != nil || !a.Anyone {
		t.Errorf("OpenToAnyOwner: %+v, %v; want any owner allowed", a, err)
	}
	for _, bad := range []string{"", "ab", key + "ab", strings.Repeat("xy", 32), " " + key[1:]} {
		c := validConfig()
		c.Owners = []string{key, bad}
		if err := c.Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), "owners") {
			t.Errorf("owner %q: %v, want ErrConfig that names owners", bad, err)
		}
	}
}

// An invalid origin in a fetch list is refused when the configuration is read, and the error names its key.
func TestFetch(t *testing.T) {
	t.Parallel()
	c := validConfig()
	c.Fetch = Fetch{Plain: []string{"http://a.example"}, Private: []string{"http://127.0.0.1:8080"}}
	if err := c.Resolve("/x"); err != nil {
		t.Error(err)
	}
	for key, f := range map[string]Fetch{"fetch.plain": {Plain: []string{"a.example"}}, "fetch.private": {Private: []string{"https://a.example/x"}}} {
		c.Fetch = f
		if err := c.Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), key) {
			t.Errorf("%+v: %v, want ErrConfig that names %s", f, err, key)
		}
	}
}

func TestLimits(t *testing.T) {
	t.Parallel()
	c := validConfig()
	if err := c.Resolve("/x"); err != nil {
		t.Fatal(err)
	}
	if want := (Limits{
		MemoryMiB: 512, SnapshotMiB: 24, ProjectMiB: 64, DiskMiB: 8192, Projects: 256,
		CallMemoryMiB: 64, CallSeconds: 5, BundleMiB: 1, ArgumentsMiB: 1, ResultMiB: 1,
	}); c.Limits != want {
		t.Errorf("defaults: %+v, want %+v", c.Limits, want)
	}
	for name, bad := range map[string]Limits{
		"negative": {DiskMiB: -1}, "no memory": {MemoryMiB: 1}, "a huge snapshot": {SnapshotMiB: 65}, "a huge project": {ProjectMiB: 16<<10 + 1},
		"too many projects": {Projects: 1<<20 + 1}, "memory for less than a project": {MemoryMiB: 64},
	} {
		c := validConfig()
		c.Limits = bad
		if err := c.Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), "limits.") {
			t.Errorf("%s: %v, want ErrConfig that names the limit", name, err)
		}
	}
	for memory, want := range map[int]int{81: 8, 100: 17, 120: 24} { // a configuration that sets only the memory must stay valid
		l := Limits{MemoryMiB: memory}
		if err := l.applyDefaultsAndCheck(); err != nil || l.SnapshotMiB != want {
			t.Errorf("with %d MiB a snapshot has %d, %v; want %d", memory, l.SnapshotMiB, err, want)
		}
	}
	small := Limits{MemoryMiB: 32, SnapshotMiB: 4, ProjectMiB: 16}
	if err := small.applyDefaultsAndCheck(); err != nil {
		t.Errorf("a small host: %v", err)
	}
}

// The untrusted host writes the configuration. It must not be able to add its own enclave beside the signer that owners trust,
// because that enclave would obtain the runtime's keys.
func TestRuntimeSettingAllowsNoOtherCode(t *testing.T) {
	t.Parallel()
	signer, launch := "S:"+strings.Repeat("a1", 32)+" PROD:1", strings.Repeat("b2", 48)
	for text, good := range map[string]bool{
		signer: true,
		signer + " C:" + strings.Repeat("c3", 32):                          false,
		signer + " TD:" + launch + " RTMR1:" + launch + " RTMR2:" + launch: false,
		signer + " SNP:" + launch + " KERNEL_HASHES":                       false,
		signer + " SNPKEY:" + launch + " KERNEL_HASHES":                    false,
	} {
		got, err := parseRuntimeConstraint(text)
		if (err == nil) != good {
			t.Errorf("parse %s: %v, want success: %t", text, err, good)
		}
		if (got != "") != good {
			t.Errorf("parse %s = %q, want a constraint: %t", text, got, good)
		}
		if !good && !errors.Is(err, daemon.ErrConfig) {
			t.Errorf("parse %s: %v, want ErrConfig", text, err)
		}
	}
}

// A shared store needs an address at which other hosts can reach this one. The error for an invalid URL does not reveal its
// password.
func TestSharedStore(t *testing.T) {
	t.Parallel()
	for _, good := range []struct{ listen, store, address, want string }{
		{"0.0.0.0:1", "", "", ""},
		{"10.0.0.7:1", "postgres://db/x", "", "http://10.0.0.7:1"},
		{"0.0.0.0:1", "postgresql://db/x", "http://fn-7:1", "http://fn-7:1"},
	} {
		c := validConfig()
		c.Listen.API, c.Store, c.Address = good.listen, good.store, good.address
		if s, err := c.sharedStore(); err != nil || s.Address != good.want || s.Store != good.store {
			t.Errorf("sharedStore for %+v = %+v, %v; want the store and address of the case", good, s, err)
		}
	}
	for _, bad := range []struct{ listen, store, address, names string }{
		{"10.0.0.7:1", "", "http://fn-7:1", "store"},
		{"0.0.0.0:1", "postgres://db/x", "", "address"},
		{"[::]:1", "postgres://db/x", "", "address"},
		{":1", "postgres://db/x", "", "address"},
		{"10.0.0.7:1", "postgres://db/x", "fn-7:1", "address"},
		{"10.0.0.7:1", "postgres://db/x", "http://fn-7:1?x", "address"},
		{"10.0.0.7:1", "mysql://me:hidden@db/x", "", "store"},
		{"10.0.0.7:1", "/var/lib/hidden", "", "store"},
	} {
		c := validConfig()
		c.Listen.API, c.Store, c.Address = bad.listen, bad.store, bad.address
		if err := c.Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), bad.names) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%+v: %v, want ErrConfig that names %s", bad, err, bad.names)
		}
	}
}

func TestPathsInStoreFollowTheFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "my pass"), []byte("*:*:*:*:secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for query, allowed := range map[string]bool{
		"passfile=my%20pass":              true,
		"passfile=" + dir + "/my%20pass":  true,  // as earlier software releases saved it in the data directory
		"passfile=config_test.go":         false, // only in the working directory
		"service=a&servicefile=my%20pass": false,
	} {
		c := validConfig()
		c.Store = "postgres://shop@db/shop?" + query
		if err := c.Resolve(dir); (err == nil) != allowed {
			t.Errorf("%s: %v; want success: %t", query, err, allowed)
		}
	}
	c := validConfig()
	c.Store, c.Address = "postgres://shop:100%sure@db/shop", "http://10.0.0.7:7401"
	if err := c.Resolve(t.TempDir()); err == nil || !strings.Contains(err.Error(), "store: ") || strings.Contains(err.Error(), "sure") {
		t.Errorf("a URL that cannot be read: %v; want an error that names store and hides the password", err)
	}
}

func TestClusterFileCannotChooseTheRuntime(t *testing.T) {
	t.Parallel()
	pin := &clusterfile.File{Policy: "POLICY:" + strings.Repeat("5e", 32)}
	for _, setting := range []string{"", "POLICY:" + strings.Repeat("4e", 32)} {
		_, err := configuredRuntime(setting, t.TempDir(), pin)
		if !errors.Is(err, clusterfile.ErrPolicy) || !errors.Is(err, daemon.ErrConfig) {
			t.Errorf("runtime %q: %v, want ErrPolicy and ErrConfig", setting, err)
		}
	}
	if got, err := configuredRuntime(pin.Policy, t.TempDir(), pin); got != pin.Policy {
		t.Errorf("the file's own policy: got %q, %v; want it accepted", got, err)
	}
}

// The untrusted host writes the configuration. Earlier samples have the setting with the value false.
func TestRollbackProtectionCannotBeTurnedOff(t *testing.T) {
	t.Parallel()
	const sample = "listen: {api: '127.0.0.1:1', admin: '127.0.0.1:2'}\ndata: data\ncluster: cluster.json\nno_freshness_unsafe: "
	resolve := func(value string) error {
		c, err := config.Parse[Config]([]byte(sample + value))
		if err != nil {
			t.Fatal(err)
		}
		return c.Resolve("/x")
	}
	if err := resolve("false"); err != nil {
		t.Errorf("false: %v", err)
	}
	if err := resolve("true"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), "delete the line") {
		t.Errorf("true: %v, want ErrConfig with the upgrade step", err)
	}
}
