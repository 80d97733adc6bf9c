package recovery

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

// The epochs file records which recoveries a key has signed, and several releases may update it. Unknown fields are preserved, and an
// unknown format version is refused.
func TestEpochsFileKeepsFieldsOfLaterReleases(t *testing.T) {
	t.Parallel()
	key, s := filepath.Join(t.TempDir(), "op.key"), &cli.Streams{}
	one, other := api.ID{1}, api.ID{2}
	entry := func(id api.ID, more string) string {
		return `{"cluster_id":"` + id.String() + `","epoch":3,"statement_sha256":"` + id.String() + `","node_policy_version":1,"enclave":"` + id.String() + `"` + more + `}`
	}
	clitest.Write(t, memoryFile(key), `{"clusters":[`+entry(one, `,"sights":{"a":1}`)+`,`+entry(other, `,"sights":{"b":2}`)+`],"note":"n"}`)
	m, err := readMemory(s, key)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.recordSignature(key, rememberedEpoch{ClusterID: one, Epoch: 4, Statement: api.ID{9}, NodePolicy: 1, Enclave: one}); err != nil {
		t.Fatal(err)
	}
	compact := strings.Join(strings.Fields(clitest.Read(t, memoryFile(key))), "")
	for _, want := range []string{`"note":"n"`, `"epoch":4`, `"sights":{"a":1}`, `"sights":{"b":2}`} {
		if strings.Count(compact, want) != 1 {
			t.Errorf("want %s exactly once in %s", want, compact)
		}
	}
	clitest.Write(t, memoryFile(key), `{"version":2,"clusters":[]}`)
	if m, err := readMemory(s, key); !errors.Is(err, statefile.ErrLater) || m != nil || !strings.Contains(err.Error(), "nothing was signed") {
		t.Errorf("read a file of version 2: got %v, want ErrLater", err)
	}
}

// The first release refuses unknown fields, so the current one must not write any.
func TestFirstReleaseCanReadTheEpochsFile(t *testing.T) {
	t.Parallel()
	key := filepath.Join(t.TempDir(), "op.key")
	if err := new(epochMemory).recordSignature(key, rememberedEpoch{ClusterID: api.ID{1}, Epoch: 4, Statement: api.ID{9}, NodePolicy: 1, Enclave: api.ID{1}}); err != nil {
		t.Fatal(err)
	}
	var memory struct {
		Clusters []struct {
			ClusterID  string `json:"cluster_id"`
			Epoch      uint64 `json:"epoch"`
			Statement  string `json:"statement_sha256"`
			NodePolicy uint64 `json:"node_policy_version"`
			Enclave    string `json:"enclave"`
		} `json:"clusters"`
	}
	if err := releasedtest.Decode([]byte(clitest.Read(t, memoryFile(key))), &memory); err != nil || len(memory.Clusters) != 1 || memory.Clusters[0].Epoch != 4 {
		t.Errorf("the first release reads %+v, %v; want one cluster at epoch 4", memory, err)
	}
}

// If the key is a symbolic link, earlier releases keep the epochs file beside the link. Such a file is updated, but never created.
func TestEpochsFileBesideALinkIsUpdated(t *testing.T) {
	t.Parallel()
	dir, s := t.TempDir(), &cli.Streams{}
	key, link := filepath.Join(dir, "op.key"), filepath.Join(dir, "link")
	clitest.Write(t, key, "")
	if err := os.Symlink(key, link); err != nil {
		t.Fatal(err)
	}
	sign := func(epoch uint64) {
		t.Helper()
		m, err := readMemory(s, link)
		if err == nil {
			err = m.recordSignature(link, rememberedEpoch{ClusterID: api.ID{1}, Epoch: epoch, Statement: api.ID{byte(epoch)}, NodePolicy: 1})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	sign(3)
	if _, err := os.Lstat(link + ".epochs"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("stat of an epochs file beside the link: %v, want it absent", err)
	}
	clitest.Write(t, link+".epochs", clitest.Read(t, memoryFile(link))) // as an earlier release has written it
	sign(4)
	for _, name := range []string{key, link} {
		if m, err := readMemoryFile(s, name+".epochs"); err != nil || len(m.Clusters) != 1 || m.Clusters[0].Epoch != 4 {
			t.Errorf("epochs file beside %s = %+v, %v; want one cluster at epoch 4", filepath.Base(name), m, err)
		}
	}
}
