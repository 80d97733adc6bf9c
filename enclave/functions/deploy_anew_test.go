package functions

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// startOtherHost starts another function host of the same cluster on the given files.
func (w *testHost) startOtherHost(files *persisttest.Files) *testHost {
	w.t.Helper()
	cfg := w.cfg
	cfg.Files = files
	o := &testHost{t: w.t, cfg: cfg, runner: w.runner, owner: w.owner, target: w.target}
	o.startHost()
	return o
}

// A plain deployment cannot create a project that already exists on another host. DeployAnew can: it starts a branch with its own
// data, project key and rollback protection.
func TestDeployAnewStartsABranchOnAnotherHost(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, withRegisters)
	w.deploy("p", "v1", 1)
	mustCall(t, w.client("p", "v1"), "put", "k", "here")
	files := persisttest.NewFiles()
	o := w.startOtherHost(files)
	c := o.client("p", "v1")
	if _, err := c.Deploy(t.Context(), w.owner, "p", []byte("v1"), 2); !errors.Is(err, client.ErrElsewhere) {
		t.Fatalf("plain deployment on a second host: %v, want ErrElsewhere", err)
	}
	if _, err := c.DeployAnew(t.Context(), w.owner, "p", []byte("v1"), 2, client.Settings{}); err != nil {
		t.Fatal(err)
	}
	if got := mustCall(t, c, "get", "k"); got != "null" {
		t.Errorf("value in the new branch = %s, want null", got)
	}
	mustCall(t, c, "put", "k", "there")
	// Code that was never deployed on the first host must not get that host's project key.
	if mustCall(t, c, "key") == mustCall(t, w.client("p", "v1"), "key") {
		t.Error("both hosts give functions the same project key")
	}
	if got := mustCall(t, w.client("p", "v1"), "get", "k"); got != `"here"` {
		t.Errorf(`the first host has %s, want "here"`, got)
	}

	if err := o.host.Close(); err != nil {
		t.Fatal(err)
	}
	before := files.Clone()
	o = w.startOtherHost(files)
	if got := mustCall(t, o.client("p", "v1"), "get", "k"); got != `"there"` {
		t.Errorf(`after a restart: %s, want "there"`, got)
	}
	mustCall(t, o.client("p", "v1"), "put", "k", "newer")
	if err := o.host.Close(); err != nil {
		t.Fatal(err)
	}
	expectRefusal(t, w.startOtherHost(before).client("p", "v1"), client.CodeStorageRolledBack, "get", "k")
}

// DeployAnew of a project that does not exist yet acts like a plain deployment, so other hosts notice the project.
func TestDeployAnewOfANewProject(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, withRegisters)
	if _, err := w.client("p", "v1").DeployAnew(t.Context(), w.owner, "p", []byte("v1"), 1, client.Settings{}); err != nil {
		t.Fatal(err)
	}
	mustCall(t, w.client("p", "v1"), "put", "k", "here")
	o := w.startOtherHost(persisttest.NewFiles())
	if _, err := o.client("p", "v1").Deploy(t.Context(), w.owner, "p", []byte("v1"), 2); !errors.Is(err, client.ErrElsewhere) {
		t.Errorf("plain deployment on a second host: %v, want ErrElsewhere", err)
	}
}

// Only the owner's fresh order starts a branch. If the untrusted host could replay recorded messages to an empty disk, old code
// would run again under the project's name, without its data.
func TestDeployAnewNeedsTheOwnersFreshOrder(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, withRegisters)
	w.deploy("p", "v1", 1)
	files, mallory := persisttest.NewFiles(), newOwnerKey(t)
	o := w.startOtherHost(files)
	session := o.host.currentSession()
	message := func(sequence uint64, by ed25519.PrivateKey, order wire.OrderMessage) wire.DeployMessage {
		t.Helper()
		d, err := client.SignDeployment(w.owner, "p", testRuntime, []byte("v1"), sequence)
		if err != nil {
			t.Fatal(err)
		}
		if order, err = wire.SignOrder(by, testRuntime, wire.Session(session), order); err != nil {
			t.Fatal(err)
		}
		raw, err := wire.Codec.Marshal(order)
		if err != nil {
			t.Fatal(err)
		}
		return wire.DeployMessage{Deployment: d, Code: []byte("v1"), Anew: raw}
	}
	deliver := func(to *testHost, m wire.DeployMessage) error {
		t.Helper()
		sealed, opener, err := sealDeployment(w.target.RuntimeKey, m)
		if err != nil {
			t.Fatal(err)
		}
		reply, err := to.host.deploy(t.Context(), w.projectID("p"), sealed)
		if err != nil {
			t.Fatal(err)
		}
		_, err = opener.OpenReply(reply)
		return err
	}
	for name, m := range map[string]wire.DeployMessage{
		"another owner's order":           message(2, mallory, wire.OrderMessage{Do: wire.OrderAnew, Project: "p", After: 2}),
		"an order for another project":    message(2, w.owner, wire.OrderMessage{Do: wire.OrderAnew, Project: "q", After: 2}),
		"an order for another deployment": message(2, w.owner, wire.OrderMessage{Do: wire.OrderAnew, Project: "p", After: 3}),
		"another order":                   message(2, w.owner, wire.OrderMessage{Do: wire.OrderDelete, Project: "p", After: 2}),
	} {
		if err := deliver(o, m); !strings.Contains(fmt.Sprint(err), string(client.CodeBadOrder)) {
			t.Errorf("%s: %v, want CodeBadOrder", name, err)
		}
	}
	good := message(2, w.owner, wire.OrderMessage{Do: wire.OrderAnew, Project: "p", After: 2})
	plain := good
	plain.Anew = nil
	if err := deliver(o, good); err != nil {
		t.Fatal(err)
	}
	branch := files.Bytes(branchName(w.projectID("p")))
	for name, kept := range map[string][]byte{"an empty disk": nil, "only the branch is left": branch} {
		empty := persisttest.NewFiles()
		if kept != nil {
			empty.Set(branchName(w.projectID("p")), kept)
		}
		next := w.startOtherHost(empty)
		if err := deliver(next, good); !errors.Is(err, client.ErrStaleSession) {
			t.Errorf("%s, and the same order: %v, want ErrStaleSession", name, err)
		}
		if err := deliver(next, plain); !errors.Is(err, client.ErrElsewhere) {
			t.Errorf("%s, and the deployment without the order: %v, want ErrElsewhere", name, err)
		}
	}
	if err := deliver(o, good); !errors.Is(err, client.ErrDuplicate) {
		t.Errorf("replay to the same host: %v, want ErrDuplicate", err)
	}
	// The store does not open if its branch file is altered.
	if err := o.host.Close(); err != nil {
		t.Fatal(err)
	}
	for _, other := range [][]byte{make([]byte, len(branch)), branch[1:], {}} {
		files.Set(branchName(w.projectID("p")), other)
		expectRefusal(t, w.startOtherHost(files).client("p", "v1"), client.CodeStorage, "echo")
	}
}
