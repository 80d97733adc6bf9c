package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file follows docs/how-to/upgrading.md, from the previous release to the checkout.

// lastWithoutChecks is the last release whose clusters accept overdue firmware and weak constraints without an exception.
const lastWithoutChecks = "0.14.0"

// replaceHook asks the check to restart a node, as a provider would.
const replaceHook = "#!/bin/sh\ntouch \"../replace-$1\"\n"

// refusedLine matches the line for a weak constraint in the status.
var refusedLine = regexp.MustCompile(`\{constraint: "[^"]+", policy: `)

// upgradeNodesWithApply upgrades a cluster of a release after lastWithoutChecks.
func (s *site) upgradeNodesWithApply(old string) error {
	now := s.bin
	s.bin = old
	var want clusterCase
	if err := errors.Join(s.bootstrapOverNetwork(), s.handOut(&want)); err != nil {
		return fmt.Errorf("old nodes: %w", err)
	}
	s.bin = now
	if err := errors.Join(s.pinNextImage(), s.applyAndReplaceNodes(), s.requireGrade("healthy")); err != nil {
		return err
	}
	want.Resumes = true // the epoch goes on
	return asError(s.compareKeys(&want))
}

// upgradeWithApply upgrades a cluster of lastWithoutChecks, whose two workloads have keys without a policy. The operator prepares an
// exception for the one on TDX, and forgets the one on SEV-SNP.
func (s *site) upgradeWithApply(old string) error {
	now := s.bin
	s.bin = old
	if err := errors.Join(s.bootstrapOverNetwork("--list-machines"), s.team()); err != nil {
		return fmt.Errorf("old nodes: %w", err)
	}
	var tdx struct{ Key, Constraint string }
	var snp struct{ Key string }
	if err := errors.Join(s.deriveOwnKey(&tdx, "tdx"), s.deriveOwnKey(&snp, "snp")); err != nil {
		return err
	}

	s.bin = now
	if err := errors.Join(s.pinNextImage(), s.acceptWorkloadsAnywhere()); err != nil {
		return err
	}
	if err := s.apply("production"); err == nil || !strings.Contains(err.Error(), "has the section exceptions") || s.has("replace-a") {
		return fmt.Errorf("without exceptions in cluster.yaml: want a refusal before any node is replaced: %v", err)
	}
	line := fmt.Sprintf("exceptions:\n  constraints:\n    - {constraint: %q, policy: ", tdx.Constraint)
	if err := errors.Join(s.exceptWorkload(line, "tdx"), s.applyAndReplaceNodes(), s.requireGrade("healthy")); err != nil {
		return err
	}
	if err := s.requireOwnKey("tdx", tdx.Key); err != nil {
		return err
	}

	if err := s.deriveOwnKey(nil, "snp"); err == nil {
		return errors.New("after the upgrade, a weak constraint is served without an exception")
	}
	if err := s.saveOutput("status.txt", signed([]string{"cluster", "status"})...); err != nil {
		return err
	}
	status, err := os.ReadFile(s.path("status.txt"))
	if err != nil {
		return err
	}
	if err := s.exceptWorkload("    - "+string(refusedLine.Find(status)), "snp", "--kernel-hashes"); err != nil {
		return err
	}
	return errors.Join(s.apply("production"), s.requireOwnKey("snp", snp.Key))
}

// acceptWorkloadsAnywhere wants the upgrade to stop at the 'workloads: any' that 'cluster init' has written, and follows its advice.
func (s *site) acceptWorkloadsAnywhere() error {
	const decided = "workloads: any-unsafe"
	if err := s.apply("production"); err == nil || !strings.Contains(err.Error(), decided) {
		return fmt.Errorf("with listed nodes and workloads anywhere: want a refusal: %v", err)
	}
	return s.editFiles(func(raw []byte) []byte { return bytes.Replace(raw, []byte("workloads: any"), []byte(decided), 1) }, clusterSpec)
}

func (s *site) deriveOwnKey(into any, kind string) error {
	return s.claviger(into, signed(append([]string{"key", "derive", "--name", "db", "--purpose", "aes-256"}, on(kind)...))...)
}

func (s *site) requireOwnKey(kind, want string) error {
	var got struct{ Key string }
	if err := s.deriveOwnKey(&got, kind); err != nil {
		return err
	}
	if got.Key == "" || got.Key != want {
		return fmt.Errorf("the workload on %s has got another key than before the upgrade", kind)
	}
	return nil
}

func (s *site) requireGrade(want string) error {
	return asError(s.compareReadings([]reading{{Args: signed([]string{"cluster", "status"}), Want: object{"verdict": object{"grade": want}}}}))
}

func (s *site) appendToSpec(text string) error {
	return s.editFiles(func(raw []byte) []byte { return append(raw, text...) }, clusterSpec)
}

// pinNextImage pins the second version of the nodes' image.
func (s *site) pinNextImage() error {
	here := []string{"here", "--machine", "builder", "--image", "clavigerd", "--image-version", "2", "--kind", "tdx", "--json"}
	return errors.Join(
		s.saveOutput("production/registers.json", signed(here)...),
		os.WriteFile(s.path("replace.sh"), []byte(replaceHook), 0o700),
		s.appendToSpec("hooks: {replace: ../replace.sh}\n"),
	)
}

// exceptWorkload creates a policy for the workload of a kind, and completes its line in cluster.yaml. flags are for 'policy new'.
func (s *site) exceptWorkload(line, kind string, flags ...string) error {
	name := "acme/" + kind
	newPolicy := slices.Concat([]string{"policy", "new", name, "--approver", "alice.pub", "--from-quote", kind + ".bin"}, flags)
	if err := s.claviger(nil, signed(append([]string{"sim", "quote", "--out", kind + ".bin"}, on(kind)...))...); err != nil {
		return err
	}
	if err := s.saveOutput(kind+".yaml", newPolicy...); err != nil {
		return err
	}
	_, err := s.propose(kind + ".yaml")
	return errors.Join(err, s.appendToSpec(line+name+"}\n"))
}

// applyAndReplaceNodes runs 'cluster apply', and restarts each node with the checkout when the hook asks for it.
func (s *site) applyAndReplaceNodes() error {
	applied := make(chan error, 1)
	operator := *s // only this goroutine uses the processes
	go func() { applied <- operator.apply("production") }()

	slots := []string{"a", "b", "c"}
	isRequested := func(slot string) bool { return s.has("replace-" + slot) }
	for range slots {
		err := s.until("the hook runs", "", func() bool { return len(applied) > 0 || slices.ContainsFunc(slots, isRequested) })
		if len(applied) > 0 {
			return errors.Join(errors.New("cluster apply has not replaced all nodes"), <-applied)
		}
		if err != nil {
			return err
		}
		i := slices.IndexFunc(slots, isRequested)
		if err := errors.Join(s.remove("replace-"+slots[i]), s.bootNextImage(i, slots[i])); err != nil {
			return err
		}
	}
	return <-applied
}

func (s *site) bootNextImage(i int, slot string) error {
	s.end(true, slot)
	s.env = []string{"CLAVIGER_SIM=" + s.path("world.json"), "CLAVIGER_MACHINE=kds-" + slot, "CLAVIGER_SIM_IMAGE=2"}
	return s.start(slot, "clavigerd-sim", "--setup", "disk-"+slot+"/node.yaml", "--door", "127.0.0.1:"+s.ports[strconv.Itoa(7201+i)])
}

// endUpgradeByHand signs the statement that ends the upgrade of a cluster which runs from files.
func (s *site) endUpgradeByHand() error {
	if err := s.until("the status asks for the exceptions", "a", func() bool { return s.requireGrade("degraded") == nil }); err != nil {
		return err
	}
	return errors.Join(
		os.WriteFile(s.path(exceptionsFile), []byte("exceptions: {}\n"), 0o600),
		s.claviger(nil, signExceptionsFile("operator.key")...),
		s.requireGrade("healthy"),
	)
}
