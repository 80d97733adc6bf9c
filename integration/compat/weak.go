package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
)

// Releases up to 0.14.0 gave keys to VMs without a policy, under constraints that are weak. A cluster now serves these only through a
// policy that its operators name, as docs/how-to/handover.md describes.

const (
	weakPolicy     = "weak/orders"
	exceptionsFile = "exceptions.yaml"
)

// signExceptionsFile is the command with which an operator signs exceptionsFile.
func signExceptionsFile(operator string) []string {
	return signed([]string{"cluster", "machines", "--exceptions", exceptionsFile}, operator)
}

var weakKinds = append([]string{"tdx"}, otherKinds...)

// exceptionLine matches the line for cluster.yaml in a refusal.
var exceptionLine = regexp.MustCompile(`\{constraint: '[^']+', policy: `)

// kind returns the value of --kind, or "".
func (k keyCase) kind() string {
	if at := slices.Index(k.Args, "--kind"); at >= 0 {
		return k.Args[at+1]
	}
	return ""
}

// isWeak reports whether the key is bound to the own constraint of a VM.
func (k keyCase) isWeak() bool {
	namesConstraint := slices.Contains(k.Args, "--policy") || slices.Contains(k.Args, "--constraint")
	return slices.Contains(weakKinds, k.kind()) && !namesConstraint
}

// compareWeakKeys follows the guide, and asks for the keys that compareKeys leaves out. It adds a team and a policy, so call it last.
func (s *site) compareWeakKeys(want *clusterCase) []string {
	if err := s.serveWeakKeys(want, ""); err != nil {
		return one(err)
	}
	return s.compareSomeKeys(want, true)
}

// serveWeakKeys checks that the cluster refuses the weak keys. The operator then signs the lines that these refusals have.
// A statement replaces all exceptions, so inForce has the lines of those that must stay.
func (s *site) serveWeakKeys(want *clusterCase, inForce string) error {
	if want.Resumes { // like an upgrade before its last step, which serves weak constraints
		return nil
	}
	var lines string
	newPolicy := []string{"policy", "new", weakPolicy, "--approver", "heir.pub"}
	for _, k := range want.Keys {
		if !k.isWeak() {
			continue
		}
		line, err := s.exceptionLineOf(k)
		if err != nil {
			return err
		}
		lines += "    - " + line + weakPolicy + "}\n"

		quote := "weak-" + k.kind() + ".bin"
		if err := s.claviger(nil, append([]string{"sim", "quote", "--sim", "world.json", "--out", quote}, on(k.kind())...)...); err != nil {
			return err
		}
		newPolicy = append(newPolicy, "--from-quote", quote)
		if k.kind() == "snp" {
			newPolicy = append(newPolicy, "--kernel-hashes")
		}
	}
	if lines == "" {
		return nil
	}
	if err := s.newPerson("heir"); err != nil {
		return err
	}
	document, err := s.c.output(s.dir, nil, filepath.Join(s.bin, "claviger"), newPolicy...)
	if err != nil {
		return err
	}
	operator := "operator.key"
	if want.Archive == devFolder {
		operator = "dev-operator.key"
	}
	return errors.Join(
		os.WriteFile(s.path("weak.yaml"), document, 0o600),
		os.WriteFile(s.path(exceptionsFile), []byte("exceptions:\n  constraints:\n"+lines+inForce), 0o600),
		s.claviger(nil, signed([]string{"cluster", "team", "weak", "--member", "heir.pub"}, operator)...),
		s.claviger(nil, signed([]string{"policy", "propose", "weak.yaml"}, "heir")...),
		s.claviger(nil, signExceptionsFile(operator)...),
	)
}

// exceptionLineOf asks for a key, and returns the line for cluster.yaml that the refusal has, up to the policy's name.
func (s *site) exceptionLineOf(k keyCase) (string, error) {
	args := s.commandLine(slices.Concat([]string{"key"}, k.Args, []string{"--sim", "world.json", "--generation", "1"}))
	cmd := exec.CommandContext(s.c.ctx, filepath.Join(s.bin, "claviger"), args...)
	cmd.Dir = s.dir
	out, err := cmd.CombinedOutput()
	line := exceptionLine.Find(out)
	if err == nil || line == nil {
		return "", fmt.Errorf("a key of %s without a policy: want a refusal with the line for cluster.yaml, got: %s", k.kind(), out)
	}
	return string(line), nil
}

// soundConstraint returns a constraint for an image that a cluster serves without an exception.
func (s *site) soundConstraint(image ...string) (string, error) {
	var build struct{ Recommended string }
	err := s.claviger(&build, append([]string{"sim", "quote", "--sim", "world.json", "--out", "sound.bin"}, image...)...)
	return build.Recommended, errors.Join(err, os.Remove(s.path("sound.bin")))
}

// offerKey has a guest offer a key of its own image to its policy.
func (s *site) offerKey(g guest, name string) error {
	own, err := s.soundConstraint("--machine", "vm", "--image", "shop", "--kind", "tdx")
	if err != nil {
		return err
	}
	return s.claviger(nil, g.command("run-key", "handover", name, "--from", own)...)
}
