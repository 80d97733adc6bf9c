//go:build unix

package operate

import (
	"io"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/minimums"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// A build's cluster file can require a node policy that a restore from an older snapshot loses.
func TestRestoreLocksNoProgramOutForGood(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const bothKeys = " --key @alice.key --key @bob.key"
	const policy = "cluster policy --cluster @production/cluster.json"
	build := "C:" + strings.Repeat("ab", 32)
	add := " --add " + build
	remove := " --remove " + build
	for name, c := range map[string]struct {
		kept, lost   []string // changes before and after the snapshot
		buildReturns bool
	}{
		"added":             {lost: []string{add}},
		"added and removed": {lost: []string{add, remove}},
		"removed":           {kept: []string{add}, lost: []string{remove}, buildReturns: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := newCluster(t, "a")
			key := l.deriveKey()
			for _, change := range c.kept {
				l.wantOutput(0, "accepted", policy+change+bothKeys)
			}
			l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
			for _, change := range c.lost {
				l.wantOutput(0, "accepted", policy+change+bothKeys)
			}
			l.writeFile("build.json", l.wantOutput(0, "min_node_policy_epoch", "cluster status @production --pin"))
			program := strings.Replace(derive, "@production/cluster.json", "@build.json", 1)
			l.wantOutput(0, key, program)

			l.replaceMachines("a")
			restore := restoreOf("monday.zip") + asAlice + asBob
			if c.buildReturns {
				l.wantOutput(1, "--ignore-journal-unsafe", restore)
				restore += " --ignore-journal-unsafe"
			}
			out := l.wantOutput(0, "RESTORED", restore)
			renew := l.mustMatch(out, `claviger (cluster policy --renew --key OPERATOR_KEY .*)`)
			// If the build has returned, the restore's closing 'apply' has removed it, and so signed in the new epoch.
			if !c.buildReturns {
				l.wantOutput(1, "claviger cluster policy --renew", program)
			}

			// Operators reach the nodes even with the file that locks the program out.
			l.wantOutput(0, `"min_epoch": 2`, "cluster status --cluster @build.json --pin")
			l.wantOutput(0, "keeps", strings.NewReplacer("renew.json", "@renew.json", "OPERATOR_KEY", "@alice.key").Replace(renew))
			l.wantOutput(0, "accepted", "cluster policy --cluster @build.json --renew --key @bob.key --with @renew.json")
			l.wantOutput(0, key, program)
			l.wantFolderMinimums()
			if out := l.wantOutput(0, "of epoch 2", policy); strings.Contains(out, build) {
				t.Errorf("the node policy allows %s again:\n%s", build, out)
			}
		})
	}
}

func TestRenewalRefusesABuildThatTheSignerHasRemoved(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const policy = "cluster policy --cluster @production/cluster.json --key @alice.key"
	first, second := "C:"+strings.Repeat("ab", 32), "C:"+strings.Repeat("cd", 32)
	l := newCluster(t, "a")
	l.wantOutput(0, "accepted", policy+" --key @bob.key --add "+first+" --add "+second)
	l.wantOutput(0, "removes", policy+" --out @removal.json --remove "+first+" --remove "+second) // it never takes effect
	refusal := l.wantOutput(1, "which you have removed", policy+" --key @bob.key --renew")
	l.mustMatch(refusal, `(--remove '`+first+`.*--remove '`+second+`)`)
	l.wantOutput(0, "accepted", policy+" --key @bob.key --renew --ignore-journal-unsafe")
}

// A host could cut one node off before the removal of its build, and let an operator reach only that node.
func TestNoFileIsPrintedFromNodesBehindItsRecords(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	current := l.wantOutput(0, `"min_node_policy": 1`, "cluster status @production --pin")
	l.writeFile("later.json", strings.Replace(current, `"min_node_policy": 1`, `"min_node_policy": 2`, 1))
	l.wantOutput(1, "may run a revoked build", "cluster status --cluster @later.json --pin")
}

// wantFolderMinimums checks that a build gets the restored epoch and a node policy from the folder alone, and that the
// folder's own cluster file has neither.
func (l *deployment) wantFolderMinimums() {
	name := l.pathOf("production/cluster.json")
	given, err := clusterfile.Read(name)
	must(l.t, err)
	if given.MinEpoch != 0 || given.MinNodePolicy != 0 {
		l.t.Errorf("the folder's cluster file has minimums: %+v", given)
	}
	file, err := minimums.FileForBuild(&cli.Streams{Err: io.Discard}, name, given, nil)
	must(l.t, err)
	if file.MinEpoch != 2 || file.MinNodePolicy == 0 {
		l.t.Errorf("a build gets epoch %d and node policy %d, want epoch 2 and a node policy", file.MinEpoch, file.MinNodePolicy)
	}
}
