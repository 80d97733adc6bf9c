package main

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

// A key that is bound to a measurement goes only to that build, which can therefore never be upgraded. The recordings alone cannot
// show that such a build still reaches its key, because all releases have the same measurement on the simulator. So these items build
// the command of an old release, and run it as a workload against the checkout's nodes.

// oldWorkloadCase names a recorded cluster, and what the workloads of its release must still be able to do there.
type oldWorkloadCase struct {
	release string
	folder  string
	steps   []oldWorkloadStep
}

type oldWorkloadStep struct {
	name string
	run  func(*oldWorkload) error
}

// The steps depend on the answers in the key node's files old_workloads.go.
var oldWorkloadCases = []oldWorkloadCase{
	{"9879491", "file", []oldWorkloadStep{ // 0.1.0
		{"obtains its keys", (*oldWorkload).obtainKeys},
		{"obtains them after the operators have changed", (*oldWorkload).obtainKeysUnderNewOperators},
	}},
	{"abbeeaa", "snapshot", []oldWorkloadStep{ // 0.8.0
		{"obtains its keys", (*oldWorkload).obtainKeys},
		{"reads a policy with later statements, and understands a later refusal", (*oldWorkload).serveBesideDisabledVersion},
	}},
	{"55ffa48", "disabled", []oldWorkloadStep{ // 0.9.0
		{"obtains its keys", (*oldWorkload).obtainKeys},
		{"appears in the inventory without writing a hold", (*oldWorkload).appearInInventory},
		{"hands a key over to a policy", (*oldWorkload).handOverKey},
	}},
}

// oldWorkload is a recorded cluster that the checkout has recovered. Its site runs the checkout's commands, except within asOld.
type oldWorkload struct {
	*site
	old  string // the folder of the old command
	want clusterCase
}

func (c *checker) checkOldWorkload(of oldWorkloadCase, commit string) {
	name := "old workload of " + of.release
	if c.ctx.Err() != nil || !c.wants(name) {
		return
	}
	old, err := c.buildRelease(commit, "claviger")
	if errors.Is(err, errNoHistory) {
		c.skip(name, err)
		return
	}
	if err != nil {
		c.item(name, func() []string { return one(err) })
		return
	}
	err = c.onCopy(filepath.Join(c.recordingDir(of.release), of.folder), func(s *site) error {
		w := &oldWorkload{site: s, old: old}
		if err := s.load("expected.json", &w.want); err != nil {
			return err
		}
		if err := s.recoverCluster(&w.want); err != nil {
			return err
		}
		if err := s.serveWeakKeys(&w.want, ""); err != nil {
			return err
		}
		for _, step := range of.steps {
			c.item(name+": "+step.name, func() []string { return one(step.run(w)) })
		}
		return nil
	})
	if err != nil {
		c.item(name+": recovery", func() []string { return one(err) })
	}
}

// asOld lets the site run the old command during one call.
func (w *oldWorkload) asOld(do func() error) error {
	current := w.bin
	w.bin = w.old
	defer func() { w.bin = current }()
	return do()
}

func (w *oldWorkload) obtainKeys() error {
	return w.asOld(func() error { return asError(append(w.compareKeys(&w.want), w.compareSomeKeys(&w.want, true)...)) })
}

// obtainKeysUnderNewOperators has new operators sign a node policy, which a client of 0.1.0 cannot verify.
func (w *oldWorkload) obtainKeysUnderNewOperators() error {
	var next struct {
		Key string `json:"public_key"`
	}
	if err := w.claviger(&next, "cluster", "operator-key", "--out", "next.key"); err != nil {
		return err
	}
	if err := w.replaceOperator(next.Key); err != nil {
		return err
	}
	build, err := w.constraintOf("--image", "clavigerd", "--image-version", "3")
	if err != nil {
		return err
	}
	if err := w.claviger(nil, signed([]string{"cluster", "policy", "--add", build}, "next.key")...); err != nil {
		return err
	}
	return w.obtainKeys()
}

// replaceOperator puts a key in the place of the only operator.
func (w *oldWorkload) replaceOperator(key string) error {
	var now struct{ Operators []string }
	if err := w.claviger(&now, signed([]string{"cluster", "operators"})...); err != nil {
		return err
	}
	if len(now.Operators) != 1 {
		return fmt.Errorf("%d operators, want 1", len(now.Operators))
	}
	recipient, err := w.newShareKey()
	if err != nil {
		return err
	}
	change := []string{"cluster", "operators", "--remove", now.Operators[0], "--add", key, "--recipient", key + "=" + recipient}
	return w.claviger(nil, signed(change, "operator.key")...)
}

// constraintOf writes the quote of a simulated TDX image into build.bin, and returns its constraint.
func (w *oldWorkload) constraintOf(image ...string) (string, error) {
	var build struct{ Recommended string }
	quote := []string{"sim", "quote", "--sim", "world.json", "--machine", "builder", "--kind", "tdx", "--out", "build.bin"}
	err := w.claviger(&build, append(quote, image...)...)
	return build.Recommended, err
}

// appearInInventory lets the old workload use a key of a new policy. Only the node can record the name of that key.
func (w *oldWorkload) appearInInventory() error {
	const name = "acme/without-holds"
	file, err := w.newPolicy(filepath.Base(name), "--image", "orders")
	if err != nil {
		return err
	}
	constraint, err := w.propose(file)
	if err != nil {
		return err
	}
	err = w.asOld(func() error {
		_, err := w.key("derive", "--machine", "app", "--image", "orders", "--name", "db", "--purpose", "aes-256",
			"--constraint", constraint, "--counter", "1")
		return err
	})
	if err != nil {
		return err
	}
	if err := w.claviger(nil, rotation(name)...); err != nil {
		return err
	}
	var inventory object
	if err := w.claviger(&inventory, signed([]string{"key", "inventory", name}, "alice")...); err != nil {
		return err
	}
	held := object{"versions": []any{object{"counter": 1.0, "holders": []any{object{"kind": "named", "name": "db"}}}}}
	if !within(held, inventory) {
		return fmt.Errorf("the key's name does not hold the first version: %.400s", asJSON(inventory))
	}
	return nil
}

// serveBesideDisabledVersion disables a version of the guest's keys. Release 0.8.0 knows neither that statement nor its error code.
func (w *oldWorkload) serveBesideDisabledVersion() error {
	if err := w.claviger(nil, signed([]string{"key", "disable", shop, "--key-version", "1"}, "alice", "bob")...); err != nil {
		return err
	}
	g := w.want.Guest
	return w.asOld(func() error {
		disabled := slices.Concat([]string{"key", "derive", "--kind", "tdx", "--name", "db", "--purpose", "aes-256", "--counter", "1"},
			g[:6], []string{"--constraint", g[7]})
		if err := w.refusedWith(object{"code": "not_found"}, disabled...); err != nil {
			return err
		}
		if err := w.startAgent(append(g.command("agent"), "--vault", "", "--vault-token-file", tokenFile)); err != nil {
			return err
		}
		defer w.end(true, "agent")
		// The agent reads its policy to learn whether a path begins with the policy's name.
		secret, err := w.vault("secret/data/"+shop+"/env", "")
		if err != nil {
			return err
		}
		if !within(object{"data": object{"DB_USER": "ada"}}, secret) {
			return fmt.Errorf("the agent gives the secret %s", asJSON(secret))
		}
		return nil
	})
}

// handOverKey has the old workload offer a recorded key to a new policy. A current workload with other code must then get that key.
func (w *oldWorkload) handOverKey() error {
	recorded := slices.IndexFunc(w.want.Keys, func(k keyCase) bool { return slices.Contains(k.Args, "tdx") })
	if recorded < 0 {
		return errors.New("no key of a TDX guest is recorded")
	}
	const name = "acme/heir"
	file, err := w.newPolicy(filepath.Base(name), "--image", "orders", "--kind", "tdx")
	if err != nil {
		return err
	}
	heir, err := w.propose(file)
	if err != nil {
		return err
	}
	image := guest{"--sim", "world.json", "--machine", "app", "--image", "orders", "--timeout", "1m"}
	err = w.asOld(func() error {
		if err := w.claviger(nil, image.command("run-key", "keep", "db", "1.1")...); err != nil {
			return err
		}
		return w.claviger(nil, image.command("run-key", "handover", "db", "--purpose", "aes-256", "--policy", heir)...)
	})
	if err != nil {
		return err
	}
	if err := w.signHandover(name, "db"); err != nil {
		return err
	}
	files, err := w.delivered(image.command("run", "--image-version", "2", "--policy", heir, "--key", "db=db.key,purpose=aes-256"))
	if err != nil {
		return err
	}
	key, err := base64.StdEncoding.DecodeString(fmt.Sprint(files["db.key"]))
	if err != nil {
		return err
	}
	sum := sha256.Sum256([]byte(hex.EncodeToString(key)))
	if hex.EncodeToString(sum[:]) != w.want.Keys[recorded].SHA256 {
		return errors.New("the policy gives another key than the recorded one")
	}
	return nil
}
