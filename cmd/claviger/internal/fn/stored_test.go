package fn

import (
	"errors"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

// Callers pin what a later program has deployed, as long as they understand it.
func TestDeploymentFileFromALaterRelease(t *testing.T) {
	t.Parallel()
	name, hash := filepath.Join(t.TempDir(), deploymentFile), functions.HashCode(nil).String()
	text := `{"project_id":"` + hash + `","code_hash":"` + hash + `","runtime":"` + simworld.RuntimeImage.Constraint() + `","signed_by":["k"]}`
	clitest.Write(t, name, text)
	if to, err := readTarget(&cli.Streams{}, name); err != nil || to.Project.String() != hash || to.Code.String() != hash {
		t.Errorf("a member that may be missed: %v", err)
	}
	d, err := loadDeployment(&cli.Streams{}, name)
	if err != nil {
		t.Fatal(err)
	}
	out, err := files.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	if d.Sequence = 7; d.save(out) != nil || !strings.Contains(strings.Join(strings.Fields(clitest.Read(t, name)), ""), `"sequence":7,"signed_by":["k"]`) {
		t.Errorf("written again: %s", clitest.Read(t, name))
	}
	clitest.Write(t, name, `{"version":2,`+text[1:])
	if _, err := readTarget(&cli.Streams{}, name); !errors.Is(err, statefile.ErrLater) {
		t.Errorf("a later version: %v", err)
	}
}

// A deployment that only a later program can describe is not written over: nothing is deployed.
func TestDeployKeepsWhatALaterProgramWrote(t *testing.T) {
	t.Parallel()
	dir, s := filepath.Join(t.TempDir(), "pw"), &cli.Streams{Out: io.Discard, Err: io.Discard}
	if err := fnInit(s, dir, newProject{
		runtime: simworld.RuntimeImage.Constraint(), host: "http://127.0.0.1:1", data: functions.DataProject,
		codeSetting: "bundle: index.js", files: []files.New{{Name: "index.js", Content: "export const f = 1"}},
	}); err != nil {
		t.Fatal(err)
	}
	clitest.Write(t, filepath.Join(dir, deploymentFile), `{"version":2}`)
	if err := fnDeploy(t.Context(), s, &fnFlags{dir: dir}, 0, false); !errors.Is(err, statefile.ErrLater) {
		t.Errorf("got %v", err)
	}
	if got := clitest.Read(t, filepath.Join(dir, deploymentFile)); got != `{"version":2}` {
		t.Errorf("the file says %s", got)
	}
}

// Commands of the first release refuse a deployment with anything that they do not know. They read what today's write.
func TestTheFirstReleaseReadsDeployments(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), deploymentFile)
	hash := functions.HashCode(nil).String()
	out, err := files.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := (&fnDeployment{Project: "p", ProjectID: hash, CodeHash: hash, Runtime: "C:00", Sequence: 2}).save(out); err != nil {
		t.Fatal(err)
	}
	var deployment struct {
		Project   string `json:"project"`
		ProjectID string `json:"project_id"`
		CodeHash  string `json:"code_hash"`
		Runtime   string `json:"runtime"`
		Sequence  uint64 `json:"sequence"`
	}
	if err := releasedtest.Decode([]byte(clitest.Read(t, name)), &deployment); err != nil || deployment.Sequence != 2 || deployment.CodeHash != hash {
		t.Errorf("deployment: %+v, %v", deployment, err)
	}
}
