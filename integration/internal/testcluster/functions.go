//go:build unix

package testcluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// WriteHostConfig writes a copy of fn.yaml for another build of the function host, with its own data folder, runtime constraint and
// addresses.
func (c *Cluster) WriteHostConfig(name, build, data, runtime, api, admin string) {
	c.T.Helper()
	raw, err := os.ReadFile(filepath.Join(c.Dir, "fn.yaml"))
	if err != nil {
		c.T.Fatal(err)
	}
	text := string(raw)
	for _, change := range [][2]string{
		{`(?m)^  api: \S+`, "  api: " + api}, {`(?m)^  admin: \S+`, "  admin: " + admin}, {`(?m)^data: \S+`, "data: " + data},
		{`(?m)^sim: .*`, fmt.Sprintf("sim: {world: world.json, machine: fn-%s, image: %q}\nruntime: %q", build, build, runtime)},
	} {
		at := regexp.MustCompile(change[0])
		if !at.MatchString(text) {
			c.T.Fatalf("fn.yaml has no %s", change[0])
		}
		text = at.ReplaceAllLiteralString(text, change[1])
	}
	c.WriteFile(name, text)
}

// HostPolicyEntry returns the line of a policy that allows one build of the function host.
func (c *Cluster) HostPolicyEntry(version string) string {
	c.T.Helper()
	c.Claviger("sim", "quote", "--sim", "world.json", "--machine", "builder", "--image", "claviger-fn", "--image-version", version, "--signer", "claviger", "--prod", "2", "--svn", "1", "--out", "fn.bin")
	out := c.Claviger("policy", "new", "ops/functions", "--approver", governtest.New(1).Text(), "--from-quote", "fn.bin")
	return regexp.MustCompile(`(?m)^  - sgx: .*`).FindString(out)
}

// DeployPasswordManager deploys the example project "passwords" to the host of fn.yaml, stores an entry, and checks that a wrong token is
// refused.
func (c *Cluster) DeployPasswordManager(t *testing.T) {
	t.Helper()
	host := texttest.ReadSetting(t, filepath.Join(c.Dir, "fn.yaml"), "api: ")
	c.Claviger("fn", "init", "passwords", "--host", "http://"+host)
	c.Claviger("fn", "deploy", "--dir", "passwords", "--sim", "world.json")
	c.Claviger("fn", "call", "--dir", "passwords", "--sim", "world.json", "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)
	r := c.Run("claviger", "fn", "call", "--json", "--dir", "passwords", "--sim", "world.json", "list", `"another token"`)
	if r.Code != 1 || !strings.Contains(r.Stderr, "wrong token") {
		t.Errorf("a wrong token: exit code %d, %s", r.Code, r.Stderr)
	}
}

// StartDev runs 'claviger dev' in a directory until the test ends, and returns the URL of its function host.
func StartDev(t *testing.T, dir string) string {
	t.Helper()
	host := fmt.Sprintf("127.0.0.1:%d", ReservePorts(t)+301)
	dev := exec.CommandContext(t.Context(), harness.Command(t, "claviger"), "dev", "--functions", host)
	dev.Dir, dev.WaitDelay, dev.Cancel = dir, 10*time.Second, func() error { return dev.Process.Signal(os.Interrupt) }
	p := harness.Start(t, "claviger dev", dev)
	t.Cleanup(func() { <-p.Done() }) // lets it shut down after the interrupt, before the harness would kill it
	harness.Await(t, p, "Interrupt to stop")
	return "http://" + host
}
