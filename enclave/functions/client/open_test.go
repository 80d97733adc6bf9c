package client

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/durable"
)

// TestPinnedValuesOverrideDeploymentFile: the owner writes the file that callers open. Callers who do not trust the owner choose code and runtime, and the
// owner does not read the logs of their calls.
func TestPinnedValuesOverrideDeploymentFile(t *testing.T) {
	t.Parallel()
	good, evil := strings.Repeat("1", 64), strings.Repeat("e", 64)
	file := filepath.Join(t.TempDir(), "deployment.json")
	text := fmt.Sprintf(`{"version":1,"project_id":"%s","code_hash":"%s","runtime":"C:%s","continues":["%[2]s"],"logs":"owner"}`, good, evil, evil)
	if err := durable.Replace(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		code, runtime string
		tells         bool
	}{
		"the owner is trusted for the code":    {runtime: "C:" + good, tells: true},
		"the owner is trusted for the runtime": {code: good, tells: true},
		"the owner is not trusted":             {code: good, runtime: "C:" + good},
	} {
		to, err := (&Options{Deployment: file, Code: c.code, Runtime: c.runtime}).loadTarget()
		if err != nil {
			t.Fatal(err)
		}
		if to.TellOwner != c.tells {
			t.Errorf("%s: the owner reads the logs: %t", name, to.TellOwner)
		}
		if c.code != "" && (to.Code.String() != good || to.acceptsCode(HashCode(nil)) || len(to.Codes) > 0) {
			t.Errorf("%s: calls go to code that the caller has not named: %+v", name, to)
		}
		if c.runtime != "" && !strings.Contains(to.Runtime, good) {
			t.Errorf("%s: calls go to runtime %s", name, to.Runtime)
		}
	}
}
