//go:build unix

package testcluster

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"

	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// DeriveArgs returns the command that derives the key of the app "orders" on a machine.
func DeriveArgs(machine string, more ...string) []string {
	return append([]string{
		"claviger", "key", "derive", "--json", "--sim", "world.json", "--machine", machine, "--image", "orders",
		"--name", "db", "--purpose", "aes-256",
	}, more...)
}

// DeriveKey derives the key of the app "orders" on a machine, and returns it in hex.
func (c *Cluster) DeriveKey(machine string, more ...string) string {
	c.T.Helper()
	r := c.Run(DeriveArgs(machine, more...)...)
	if r.Code != 0 {
		c.T.Fatalf("key derive: exit code %d: %s", r.Code, r.Stderr)
	}
	var k struct{ Key string }
	if err := json.Unmarshal([]byte(r.Stdout), &k); err != nil || len(k.Key) != 64 {
		c.T.Fatalf("key derive printed %q: %v", r.Stdout, err)
	}
	return k.Key
}

// KeepDerivingKey derives the key of the app "orders" in a loop, and fails the test unless it always gets want. The function stop ends
// the loop, and returns the number of requests.
func (c *Cluster) KeepDerivingKey(want string) (stop func() int) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var work sync.WaitGroup
	c.T.Cleanup(func() { cancel(); work.Wait() })
	asked := 0
	work.Go(func() {
		for ; ctx.Err() == nil; asked++ {
			var d struct{ Key string }
			r := c.Run(DeriveArgs("laptop")...)
			if err := json.Unmarshal([]byte(r.Stdout), &d); r.Code != 0 || err != nil || d.Key != want {
				c.T.Errorf("request %d: exit code %d, %v, key %.8s: %s", asked, r.Code, err, d.Key, r.Stderr)
			}
		}
	})
	return func() int {
		cancel()
		work.Wait()
		return asked
	}
}

// ApprovePolicy creates or changes a policy with one approver's signature, and returns its constraint, POLICY:<id>.
func (c *Cluster) ApprovePolicy(who governtest.Person, document string) string {
	c.T.Helper()
	c.WriteFile("policy.yaml", document)
	c.Claviger("policy", "propose", "policy.yaml", "--sim", "world.json", "--out", "statement.json")
	text, err := os.ReadFile(filepath.Join(c.Dir, "statement.json"))
	if err != nil {
		c.T.Fatal(err)
	}
	c.WriteFile("statement.sig", string(who.Sign(govern.Namespace, text)))
	out := c.Claviger("policy", "submit", "statement.json", "statement.sig", "--sim", "world.json", "--json")
	id := regexp.MustCompile(`"policy":"([0-9a-f]{64})"`).FindStringSubmatch(out)
	if id == nil || !strings.Contains(out, `"done":true`) {
		c.T.Fatalf("the policy was not changed: %s", out)
	}
	return "POLICY:" + id[1]
}
