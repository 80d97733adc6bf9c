//go:build linux

package lifecycle

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// This file has the drivers of the workloads that use stored secrets and certificates, and the search for leaked secrets. workloadDriver
// documents their methods, and doc.go defines the terms.

// secretMarker begins the value of every secret. No log, error, metric or file of a node may have it.
const secretMarker = "marker-5e1f0c9a-"

// policyKinds are the kinds of workload that need a policy, and do not run with the earlier release's cluster.
var policyKinds = []userKind{
	{"secrets", "secrets", "cmd/internal/guest.RunCommand", func(c *column) keyUser {
		return &secretUser{dataless: dataless{guestUser: guestUser{c}}}
	}},
	{"certificates", "tls", "cmd/internal/guest.RunCommand", func(c *column) keyUser {
		return &certificateUser{dataless: dataless{guestUser: guestUser{c}}}
	}},
	{"`claviger.Open`", "sealed", "internal/sealing", func(c *column) keyUser {
		return &sealingUser{guestUser: guestUser{c}}
	}},
}

// dataless is the common part of workloads that store nothing on their disk, and so depend on no key version.
type dataless struct {
	guestUser
	written []string
}

func (*dataless) backup(string) error { return nil }

func (d *dataless) restore(string, bool) error {
	d.c.entries = slices.Clone(d.written)
	return nil
}

func (d *dataless) holder() string { return d.c.id }
func (*dataless) reencrypt(bool) error {
	return errors.New("'key retire' names a user that needs no key")
}

// shell runs a script in the directory that 'claviger run' has filled.
func (d *dataless) shell(script string, flags ...string) (string, error) {
	return d.c.command(append(d.flags(append([]string{"run"}, flags...)...), "--", "sh", "-c", "cd $CLAVIGER_KEYS && "+script)...)
}

// secretUser has a stored secret for each entry.
type secretUser struct{ dataless }

func (u *secretUser) path(name string) string {
	return u.c.tenant.policyName() + "/" + name
}

func (u *secretUser) put(name, text string) error {
	file := u.c.y.unique("value-")
	if err := os.WriteFile(u.c.y.path(file), []byte(secretMarker+text+"\n"), 0o600); err != nil {
		return err
	}
	out, err := u.c.command("secret", "put", u.path(name), "--file", file, "--key", "writer")
	u.c.y.wantNoMarker("the output of 'secret put'", out)
	return err
}

func (u *secretUser) get(names ...string) ([]string, error) {
	var flags []string
	for _, name := range names {
		flags = append(flags, "--secret", name+"="+name)
	}
	out, err := u.shell("cat "+strings.Join(names, " "), flags...)
	if err == nil && strings.Count(out, secretMarker) != len(names) {
		return nil, fmt.Errorf("the values of %q are %q", names, out)
	}
	return strings.Fields(strings.ReplaceAll(out, secretMarker, "")), err
}

func (u *secretUser) write(number int, text string) error {
	err := u.put(fmt.Sprint("entry-", number), text)
	if err == nil {
		u.written = append(u.written[:number], text)
	}
	return err
}

func (u *secretUser) read() (texts []string, err error) {
	var names []string
	for number := range u.written {
		names = append(names, fmt.Sprint("entry-", number))
	}
	for some := range slices.Chunk(names, 64) { // the limit of one command
		part, err := u.get(some...)
		if err != nil {
			return nil, err
		}
		texts = append(texts, part...)
	}
	return texts, nil
}

// certificateUser checks that certificates stay compatible across an event. Writing an entry issues a certificate for a peer. Reading
// issues a new one, and the two must accept each other.
type certificateUser struct {
	dataless
	peer tlsFiles
}

type tlsFiles struct {
	chain  tls.Certificate
	bundle *x509.CertPool
}

func (u *certificateUser) issue() (f tlsFiles, err error) {
	out, err := u.shell("cat tls/key.pem tls/cert.pem && echo BUNDLE && cat tls/bundle.pem", "--certificate")
	if err != nil {
		return f, err
	}
	own, bundle, _ := strings.Cut(out, "BUNDLE\n")
	if f.bundle = x509.NewCertPool(); !f.bundle.AppendCertsFromPEM([]byte(bundle)) {
		return f, errors.New("the bundle has no certificate")
	}
	f.chain, err = tls.X509KeyPair([]byte(own), []byte(own))
	return f, err
}

// accepts verifies the other side's certificate chain against this side's trust bundle.
func (f tlsFiles) accepts(other tlsFiles) error {
	links := x509.NewCertPool()
	for _, der := range other.chain.Certificate[1:] {
		link, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		links.AddCert(link)
	}
	_, err := other.chain.Leaf.Verify(x509.VerifyOptions{Roots: f.bundle, Intermediates: links})
	return err
}

func (u *certificateUser) write(number int, text string) error {
	peer, err := u.issue()
	if err == nil {
		u.peer, u.written = peer, append(u.written[:number], text)
	}
	return err
}

func (u *certificateUser) read() ([]string, error) {
	now, err := u.issue()
	if err != nil {
		return nil, err
	}
	if is, was := now.chain.Leaf.URIs[0].String(), u.peer.chain.Leaf.URIs[0].String(); is != was {
		return nil, fmt.Errorf("its name is %s, and was %s", is, was)
	}
	return u.written, errors.Join(u.peer.accepts(now), now.accepts(u.peer))
}

func (y *yearWorld) wantNoMarker(where, text string) {
	if strings.Contains(text, secretMarker) {
		y.T.Errorf("%s has the value of a secret", where)
	}
}

// searchNodes searches the nodes' logs, metrics and disks for the values of secrets.
func (y *yearWorld) searchNodes() {
	y.T.Helper()
	for _, slot := range yearSlots {
		if y.Nodes[slot].Says(secretMarker) {
			y.T.Errorf("the log of node %s has the value of a secret", slot)
		}
		res, err := http.Get("http://" + y.slots[slot].admin + "/metrics")
		y.check(err)
		metrics, err := io.ReadAll(res.Body)
		y.check(errors.Join(err, res.Body.Close()))
		if !bytes.Contains(metrics, []byte("claviger_")) {
			y.T.Errorf("node %s has no metrics", slot)
		}
		y.wantNoMarker("the metrics of node "+slot, string(metrics))
		y.check(filepath.WalkDir(y.path(y.slots[slot].data), func(name string, e fs.DirEntry, err error) error {
			var raw []byte
			if err == nil && e.Type().IsRegular() {
				raw, err = os.ReadFile(name)
			}
			y.wantNoMarker(name, string(raw))
			if errors.Is(err, fs.ErrNotExist) { // the running node may have removed the file
				return nil
			}
			return err
		}))
	}
}

// TestKeyLifecycleSecretsAfterALoss recovers a cluster from a node that has missed changes to secrets and a deletion. The cluster must
// serve none of the possibly outdated values until the approvers confirm them.
func TestKeyLifecycleSecretsAfterALoss(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	y := newYearWorld(t, "")
	n := y.addTenant("shop", true)
	y.Nodes["b"].Kill()             // so that c has the first values
	y.openUsers(n, policyKinds[:2]) // secrets and certificates
	u := n.users[0].keyUser.(*secretUser)
	put := func(text string, names ...string) {
		for _, name := range names {
			y.check(keepTrying(func() error { return u.put(name, text) }))
		}
	}
	want := func(name, text string) {
		t.Helper()
		y.check(keepTrying(func() error {
			got, err := u.get(name)
			if said := fmt.Sprint(got, err); !strings.Contains(said, text) {
				return fmt.Errorf("%s gives %s, want %q", name, said, text)
			}
			return nil
		}))
	}
	put("old", "changed", "forgotten", "deleted")
	want("deleted", "[old]")
	y.bootNode("b")
	y.AwaitVoters(len(yearSlots))
	y.Nodes["c"].Kill()
	put("new", "changed", "forgotten", "added")
	y.must("secret", "delete", u.path("deleted"), "--key", "writer")
	y.recoverWith(false, "--source", "c", "--accept-lost-entries")

	const unconfirmed = "a recovery has lost entries"
	for _, name := range []string{"changed", "forgotten", "deleted", "added"} {
		want(name, unconfirmed)
	}
	if list := y.must("secret", "list", n.policyName(), "--key", "writer"); strings.Count(list, "UNCONFIRMED") != 4 {
		t.Errorf("the list does not have four unconfirmed secrets:\n%s", list)
	}
	service := &credentialsUser{programUser: programUser{guestUser: u.guestUser}, socket: "secret-socket"}
	var err error
	service.process, err = y.daemon(nil, []string{"msg=ready"}, "claviger", u.flags("credentials", "--secret", "changed=k", "--socket", service.socket)...)
	y.check(err)
	if _, err := service.ask(); err == nil {
		t.Error("the credentials service delivered an unconfirmed secret, want a refusal")
	}
	y.check(service.process.Await(harness.Timeout, unconfirmed))

	put("again", "changed")
	y.must("secret", "delete", u.path("deleted"), "--key", "writer")
	want("changed", unconfirmed)

	y.must("policy", "registers", n.policyName(), "--confirm", "--key", "approver")
	if value, err := service.ask(); err != nil || value != secretMarker+"again\n" {
		t.Errorf("after the confirmation, the credentials service returned %q, %v; want the latest value", value, err)
	}
	want("deleted", "was deleted")
	want("forgotten", "[old]")
	want("added", "has no secret")
	y.each(func(c *column) error { return errors.Join(c.verify(), c.add("after the loss")) })
	y.searchNodes()
}
