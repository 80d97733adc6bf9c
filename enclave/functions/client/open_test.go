package client

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/durable"
)

// The owner writes the deployment file that callers open. A caller's own pins of code and runtime override it, and a caller who
// pins both does not share its logs with the owner.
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
		tells         bool // the expected TellOwner: whether the owner may see the calls' logs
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
			t.Errorf("%s: TellOwner = %t, want %t", name, to.TellOwner, c.tells)
		}
		if c.code != "" && (to.Code.String() != good || to.acceptsCode(HashCode(nil)) || len(to.Codes) > 0) {
			t.Errorf("%s: calls go to code that the caller has not named: %+v", name, to)
		}
		if c.runtime != "" && !strings.Contains(to.Runtime, good) {
			t.Errorf("%s: calls go to runtime %s, want the pinned one", name, to.Runtime)
		}
	}
}
