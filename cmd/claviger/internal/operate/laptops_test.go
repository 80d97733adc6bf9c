//go:build unix

package operate

import (
	"archive/zip"
	"crypto/sha256"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/snapshot"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// runGit runs git in a folder, with the conversion of line ends that is usual on Windows.
func (l *deployment) runGit(folder string, args ...string) {
	l.t.Helper()
	settings := []string{"-c", "user.name=operator", "-c", "user.email=operator@example.com", "-c", "core.autocrlf=true"}
	cmd := exec.Command("git", append(settings, args...)...)
	cmd.Dir = l.pathOf(folder)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1", "HOME=" + l.dir}
	if out, err := cmd.CombinedOutput(); err != nil {
		l.t.Fatalf("git %s: %v\n%s", args, err, out)
	}
}

func (l *deployment) commitAll(folder string) {
	l.runGit(folder, "add", "-A")
	l.runGit(folder, "commit", "--allow-empty", "-m", "Work")
}

// cloneFolder puts the folder production under git. Bob gets a clone in the folder laptop, and the management key.
func (l *deployment) cloneFolder() {
	l.runGit("production", "init")
	l.commitAll("production")
	l.runGit(".", "clone", "production", "laptop")
	l.writeFile("laptop/setup.key", l.readFile("production/setup.key"))
}

// mergeClones commits both folders, and merges each into the other. A conflict fails the test.
func (l *deployment) mergeClones() {
	l.commitAll("production")
	l.commitAll("laptop")
	l.runGit("laptop", "pull", "--no-rebase", "--no-edit", "../production")
	l.runGit("production", "pull", "--no-rebase", "--no-edit", "../laptop")
}

func onLaptop(line string) string { return strings.Replace(line, "@production", "@laptop", 1) }

// sharesIn returns the directories of the shares in a snapshot, once for each share.
func (l *deployment) sharesIn(file string) (dirs []string) {
	archive, err := zip.OpenReader(l.pathOf(file))
	must(l.t, err)
	defer archive.Close()
	for _, member := range archive.File {
		if strings.HasSuffix(member.Name, ".age") {
			dirs = append(dirs, path.Base(path.Dir(member.Name)))
		}
	}
	return dirs
}

func (l *deployment) wantJoinKeyInForce(node string) {
	l.t.Helper()
	l.wantOutput(0, publicKeyOfSeedFile([]byte(l.vms[node].readFile("join.key"))).String(), "cluster moves --cluster @production/cluster.json")
}

func TestTwoOperatorsWorkThroughGit(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	l.cloneFolder()
	if l.readFile("laptop/cluster.yaml") != l.readFile("production/cluster.yaml") {
		t.Error("git has converted the line ends")
	}
	l.mustMatch(l.wantOutput(0, "lacks the join key", onLaptop(apply)), `(client.key, which git ignores)`)

	// Both clones take snapshots. Bob's has the shares from the node's disk.
	l.wantOutput(0, "", "cluster snapshot @production @alice.zip")
	l.wantOutput(0, `"shares":2,"quorum":true`, "cluster snapshot @laptop @bob.zip --json")
	l.mergeClones()
	records, err := snapshot.ReadRecords(l.pathOf("production"))
	must(t, err)
	// Two snapshots of an unchanged cluster can have the same bytes, so the number of records varies.
	for _, file := range []string{"alice.zip", "bob.zip"} {
		sum := api.ID(sha256.Sum256([]byte(l.readFile(file))))
		if !slices.ContainsFunc(records, func(r snapshot.Record) bool { return r.SHA256 == sum }) {
			t.Errorf("after the merge, %s is not among the records %v", file, records)
		}
	}

	// Bob completes the replacement of a join key that he does not have, and his copy of the old one is removed.
	l.writeFile("laptop/a/join.key", l.readFile("production/a/join.key"))
	l.wantOutput(0, "1 of 2", apply+" --new-join-key --key @alice.key")
	l.mergeClones()
	l.wantOutput(0, "the nodes do not have it yet", onLaptop(apply)+" --key @bob.key")
	if _, err := os.Stat(l.pathOf("laptop/a/join.key")); err == nil {
		t.Error("the clone keeps the revoked join key")
	}
	l.mergeClones()
	l.wantOutput(0, "send join.key", apply)
	l.wantJoinKeyInForce("a")
	l.mergeClones()

	// Both sign at the same time, and both signatures count.
	l.wantOutput(0, "Waiting for signatures", apply+" --new-join-key")
	l.mergeClones()
	l.wantOutput(0, "1 of 2", apply+" --key @alice.key")
	l.wantOutput(0, "1 of 2", onLaptop(apply)+" --key @bob.key")
	l.mergeClones()
	l.wantOutput(0, "matches cluster.yaml", apply+" --key @alice.key")
	l.wantJoinKeyInForce("a")
	l.mergeClones()

	// Without any copy of the shares, the snapshot is not reported as good.
	must(t, os.RemoveAll(l.vms["a"].disk+"/data/shares"))
	must(t, os.RemoveAll(l.pathOf("laptop/collected")))
	l.wantOutput(1, "has 0 of the 2 recovery shares", "cluster snapshot @laptop @bare.zip")
	l.wantOutput(0, "WARNING: the snapshot has 0 of the 2", "cluster snapshot @laptop @accepted.zip --allow-missing-shares")

	// Dana replaces Bob. That invalidates his share, and the join key that he has proposed.
	l.wantOutput(0, "1 of 2", onLaptop(apply)+" --new-join-key --key @bob.key")
	l.mergeClones()
	l.writeFile("dana.txt", l.wantOutput(0, "", "cluster operator-key --out @dana.key --share-key @dana-share.key"))
	publicKey := func(name string) string { return l.mustMatch(l.readFile(name), `public key +(\w+)`) }
	l.wantOutput(0, "revokes no management key", "cluster operators --cluster @production/cluster.json --key @alice.key --key @bob.key"+
		" --recipient @alice.txt --recipient @dana.txt --remove "+publicKey("bob.txt")+" --add "+publicKey("dana.txt"))
	l.wantOutput(0, "matches cluster.yaml", apply+" --new-join-key --key @alice.key --key @dana.key")
	l.wantJoinKeyInForce("a")
	if l.vms["a"].readFile("join.key") == l.readFile("laptop/pending/join.key") {
		t.Error("the former operator has the join key")
	}
	l.wantOutput(0, `"shares":2`, "cluster snapshot @production @later.zip --json")
	if dirs := l.sharesIn("later.zip"); len(dirs) != 2 || slices.Contains(dirs, "shares") {
		t.Errorf("the snapshot has shares in %q, want only the two new ones", dirs)
	}
}

func TestSnapshotOfTheLastSurvivorIsRestoredFromTwoClones(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b")
	l.keepVotesAtStop()
	key := l.deriveKey()
	l.cloneFolder()
	l.vms["b"].Stop()
	l.wantOutput(1, "may lack the latest changes", "cluster snapshot @laptop @last.zip --allow-missing-shares")
	l.replaceMachines("a", "b")
	l.mergeClones()

	restore := restoreOf("last.zip")
	l.wantOutput(4, "taken without a quorum", restore+" --share-key @alice-share.key")
	l.wantOutput(4, "Nothing was signed", onLaptop(restore)+" --share-key @bob-share.key")
	l.wantOutput(4, "1 of 2 operators", onLaptop(restore)+" --key @bob.key")
	l.wantOutput(0, "RESTORED", restore+" --key @alice.key")
	l.mergeClones()
	l.wantKey(key)
	l.wantOutput(0, "matches cluster.yaml", onLaptop(apply))
}

func TestOperatorsWithTheirOwnManagementKeysRestoreOnNewMachines(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["bob"] = clusterspec.Grant{Key: l.newKey("bob-admin.key"), Role: "admin"}
	})
	l.wantOutput(0, "grant admin to bob", apply+bringBack)
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	const bob = asBob + " --management-key @bob-admin.key"

	rehearse := restoreOf("monday.zip") + " --rehearse --on " + l.newVM("spare").bootDaemon().addressAt(0)
	l.wantOutput(4, "1 of 2 shares", rehearse+asAlice)
	l.wantOutput(0, "REHEARSED", rehearse+bob)

	// Bob claims both machines, and Alice finishes.
	l.replaceMachines("a", "b")
	l.wantOutput(4, "--management-key MANAGEMENT-KEY", restoreOf("monday.zip")+bob)
	l.wantOutput(0, "RESTORED", restoreOf("monday.zip")+asAlice+" --key @bob.key")
}

func TestCloneWithoutTheJoinKeySaysWhyANodeNeedsSignatures(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	l.wantOutput(0, l.pathOf("production/a/join.key"), l.initLine("a", "b")+" --expected @registers.json")
	l.wantOutput(0, "Waiting for signatures", apply+" --key @alice.key")
	l.cloneFolder()
	l.wantOutput(0, "this folder lacks the join key", onLaptop(apply)+" --key @bob.key")
	l.writeFile("laptop/a/join.key", l.readFile("production/a/join.key"))
	l.wantOutput(0, "2 nodes vote", onLaptop(apply))
}
