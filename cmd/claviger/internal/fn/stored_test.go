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
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

// An unknown field in deployment.json is ignored when reading and kept when writing. A later format version is refused.
func TestDeploymentFileFromALaterRelease(t *testing.T) {
	t.Parallel()
	name, hash := filepath.Join(t.TempDir(), deploymentFile), client.HashCode(nil).String()
	text := `{"project_id":"` + hash + `","code_hash":"` + hash + `","runtime":"` + simworld.RuntimeImage.Constraint() + `","signed_by":["k"]}`
	clitest.Write(t, name, text)
	if to, err := readTarget(&cli.Streams{}, name); err != nil || to.Project.String() != hash || to.Code.String() != hash {
		t.Errorf("read a file with an unknown field: got %+v, %v; want its project and code hash", to, err)
	}
	d, err := loadDeployment(&cli.Streams{}, name)
	if err != nil {
		t.Fatal(err)
	}
	out, err := files.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	d.Sequence = 7
	if d.save(out) != nil || !strings.Contains(strings.Join(strings.Fields(clitest.Read(t, name)), ""), `"sequence":7,"signed_by":["k"]`) {
		t.Errorf("want the file saved with sequence 7 and its unknown field, got: %s", clitest.Read(t, name))
	}
	clitest.Write(t, name, `{"version":2,`+text[1:])
	if _, err := readTarget(&cli.Streams{}, name); !errors.Is(err, statefile.ErrLater) {
		t.Errorf("read format version 2: got %v, want ErrLater", err)
	}
}

// 'fn deploy' refuses to run if deployment.json has a later format version, and leaves the file unchanged.
func TestDeployKeepsWhatALaterProgramWrote(t *testing.T) {
	t.Parallel()
	dir, s := filepath.Join(t.TempDir(), "pw"), &cli.Streams{Out: io.Discard, Err: io.Discard}
	if err := fnInit(s, dir, newProject{
		runtime: simworld.RuntimeImage.Constraint(), host: "http://127.0.0.1:1", data: client.DataProject,
		codeSetting: "bundle: index.js", files: []files.New{{Name: "index.js", Content: "export const f = 1"}},
	}); err != nil {
		t.Fatal(err)
	}
	clitest.Write(t, filepath.Join(dir, deploymentFile), `{"version":2}`)
	if err := fnDeploy(t.Context(), s, &fnFlags{dir: dir}, 0, false); !errors.Is(err, statefile.ErrLater) {
		t.Errorf("deploy: got %v, want ErrLater", err)
	}
	if got := clitest.Read(t, filepath.Join(dir, deploymentFile)); got != `{"version":2}` {
		t.Errorf("deployment.json = %s, want it unchanged", got)
	}
}

// The first release rejects unknown fields in deployment.json. It must still be able to read the file that this release writes.
func TestTheFirstReleaseReadsDeployments(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), deploymentFile)
	hash := client.HashCode(nil).String()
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
		t.Errorf("decode as the first release: got %+v, %v; want sequence 2 and the code hash", deployment, err)
	}
}
