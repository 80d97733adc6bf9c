package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestClusterIsBootstrappedAndJoinedOverTheNetwork(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newDoorSite(t)
	a, b, c, d := s.machine("a").boot(), s.machine("b").boot(), s.machine("c").boot(), s.machine("d").boot()
	s.says(0, "RTMR0:", "node %s", a)
	s.initFolder("production", a, b, c)
	atA := a.visitor("production")
	s.says(0, "waits for the operators", "setup @production")
	id := s.approve(a)
	s.says(0, "Cluster "+id+" runs, and 3 nodes vote", "setup @production")
	s.says(0, "3 nodes vote", "setup @production")

	// A serving node has closed its setup endpoint, even for an authenticated connection that was already open.
	if err := atA.callJSON(t.Context(), manageapi.OrderPath, manageapi.Order{Start: manageapi.Waiting}, new(bool)); err == nil {
		t.Fatal("a serving node has accepted an order")
	}
	if err := atA.callJSON(t.Context(), manageapi.FilesPath, nil, new([]manageapi.Entry)); !errors.Is(err, errServing) {
		t.Fatalf("list the files of a serving node: got %v, want errServing", err)
	}
	s.says(1, "its setup endpoint is closed", "node %s", b)

	// The first node rejoins by itself after a restart. A node with an empty disk needs 'setup' again.
	a.boot()
	s.cluster(0, "status --cluster @production/cluster.json --wait 3 --timeout 2m")
	c.stop()
	c.disk = t.TempDir()
	c.boot()
	s.says(0, "3 nodes vote", "setup @production")

	// An additional node needs a ticket, and 'setup' prints the command that issues it.
	var ticket string
	for try := 0; ticket == ""; try++ {
		out := s.cluster(1, "setup @production --add %s --timeout 2s", d)
		if ticket = regexp.MustCompile(`join --slot d --server \w{64} --platform \w{64}`).FindString(out); ticket == "" && try == 15 {
			t.Fatalf("setup has not printed a 'cluster join' command:\n%s", out)
		}
	}
	s.cluster(0, "%s --cluster @production/cluster.json --key @alice.key --key @bob.key", ticket)
	s.says(0, "4 nodes vote", "setup @production --add %s", d)
}

func TestFilesAreCollectedFromAMemberThatRestarts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newDoorSite(t)
	a, b, c := s.machine("a").boot(), s.machine("b").boot(), s.machine("c").boot()
	s.found(a, b, c)
	c.boot()
	if err := os.Rename(s.path("production/setup.key"), s.path("own.key")); err != nil {
		t.Fatal(err)
	}
	s.says(0, "roots-1-", "collect @production c --management-key @own.key")
	if err := os.Rename(s.path("own.key"), s.path("production/setup.key")); err != nil {
		t.Fatal(err)
	}
	if archives, _ := filepath.Glob(s.path("production/c/data/*/*.records")); len(archives) == 0 {
		t.Error("no archive was collected")
	}
	s.cluster(0, "status --cluster @production/cluster.json --wait 3 --timeout 2m")

	// A removed node reopens its setup endpoint, and reports the reason there.
	s.cluster(0, "remove c --cluster @production/cluster.json --key @alice.key --key @bob.key")
	if _, err := c.visitor("production").awaitStatus(t.Context(), defaultNodeTimeout, true, func(s *manageapi.Status) bool {
		return s.State == manageapi.Waiting && strings.Contains(s.Problem, "no longer a member")
	}); err != nil {
		t.Fatal(err)
	}
}
