package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"
)

// clusterCase is expected.json beside a stored cluster: how to recover it, and what must come back.
type clusterCase struct {
	About   string `json:"about"`
	Archive string `json:"archive"` // kind of the nodes' archives
	// Recovery is the section of the recovering node's configuration.
	Recovery string `json:"recovery"`
	// Image is the version of the recovering node's image, where it is another build than the one that wrote the archives.
	Image  string   `json:"image,omitempty"`
	Policy []string `json:"policy"` // flags that name the node policy in force
	Fate   []string `json:"fate"`   // flags that say what became of the old servers
	// Machines is the file with the operators' lists of machines, if the cluster has any.
	Machines string `json:"machines,omitempty"`
	// Recoveries is how often the cluster was recovered before it was stored.
	Recoveries int `json:"recoveries,omitempty"`
	// PlannedStop says that the recovery must close no policy, so nobody runs a repair. Recordings have it from 0.15.0 on.
	PlannedStop bool `json:"planned_stop,omitempty"`
	// Resumes says that the cluster goes on in its epoch, as that of 'claviger dev' does since 55ffa48.
	Resumes bool `json:"resumes,omitempty"`
	// Report has members that 'claviger cluster recover inspect' must print.
	Report map[string]any `json:"report,omitempty"`
	// Guest is the workload of acme/shop, which has got any certificates in tls/.
	Guest guest `json:"guest,omitempty"`
	// Releases is the size of the log of key releases, which must not shrink.
	Releases int          `json:"releases"`
	Keys     []keyCase    `json:"keys"`
	Calls    []fnCall     `json:"calls,omitempty"`
	Readings []reading    `json:"readings,omitempty"`
	Backups  []backupCase `json:"backups,omitempty"`
	// Repair comes before Readings if the cluster was restored from its outdated snapshot.
	Repair []reading `json:"repair,omitempty"`
	Trail  trailCase `json:"trail,omitzero"`
}

const devFolder = "dev" // in place of a kind of archive: the folder of 'claviger dev'

// keyCase is a key that was handed out: arguments of 'claviger key', and the SHA-256 of the answer. There is none for a key that
// was retired.
type keyCase struct {
	Args       []string `json:"args"`
	SHA256     string   `json:"sha256"`
	Generation int      `json:"generation,omitempty"` // of the roots, if it is not the first
}

// fnCall is a call of a confidential function that reads what was stored.
type fnCall struct {
	Args  []string `json:"args"`
	Value any      `json:"value"`
}

// reading is a command that shows what is stored or goes on with it, and members that its answer must have. See ask.
type reading struct {
	Of      string         `json:"of,omitempty"`
	Args    []string       `json:"args"`
	Want    map[string]any `json:"want,omitempty"`
	Refused bool           `json:"refused,omitempty"`  // the command must end with exit code 1; Want is then about its error
	Warns   string         `json:"warns,omitempty"`    // the code of a warning that the answer must have
	MayFail bool           `json:"may_fail,omitempty"` // the command only prepares the next one
}

// orders is the constraint of the simulated app that asks for keys: image orders, version 1.
const orders = "C:a733bc6c260cfa95ee729a14e12640b1b36db67ea0fc5f502ec3cd63459998ab"

// recoverCluster brings a stored cluster back as docs/how-to/recovery.md describes it: one node recovers, the others join,
// and the approvers reopen their policies.
func (s *site) recoverCluster(want *clusterCase) error {
	if want.Archive == devFolder {
		return s.dev()
	}
	config, err := os.ReadFile(s.path("b.yaml"))
	if err != nil {
		return err
	}
	if want.Image != "" {
		config = bytes.Replace(config, []byte("machine: kds-b}"), []byte("machine: kds-b, image: \""+want.Image+"\"}"), 1)
	}
	config = append(config, "recovery: "+want.Recovery+"\n"...)
	if err := os.WriteFile(s.path("b.yaml"), config, 0o600); err != nil {
		return err
	}
	if want.Archive == "remote" {
		if err := s.archiveServer(); err != nil {
			return err
		}
	}
	if err := s.claviger(nil, "sim", "quote", "--sim", "world.json", "--machine", "laptop", "--image", "orders", "--out", "quote.bin", "--root-out", "root.pem"); err != nil {
		return err
	}
	if err := s.start("b", "clavigerd-sim", "--recover", "b.yaml"); err != nil {
		return err
	}
	const request, report = "data/b/recovery/recovery-request.json", "data/b/recovery/recovery-report.json"
	if err := s.await(request, "b"); err != nil {
		return err
	}
	id, err := s.clusterID()
	if err != nil {
		return err
	}
	trust := []string{"--root", "root.pem", "--cluster-id", id}
	if want.Machines != "" {
		trust = append(trust, "--machines", want.Machines)
	}
	back := slices.Concat([]string{"cluster", "recover", "return", "--request", request}, trust, want.Policy)
	shares, err := s.shares()
	if err != nil {
		return err
	}
	for _, share := range shares {
		back = append(back, "--share", share)
	}
	if err := s.claviger(nil, back...); err != nil {
		return err
	}
	if err := s.await(report, "b"); err != nil {
		return err
	}
	var found map[string]any
	if err := s.claviger(&found, slices.Concat([]string{"cluster", "recover", "inspect", "--report", report}, trust, policyOf(want))...); err != nil {
		return err
	}
	if !within(want.Report, found) {
		return fmt.Errorf("the report of the recovery lacks %s", asJSON(want.Report))
	}
	approve := slices.Concat([]string{"cluster", "recover", "approve", "--report", report}, trust, policyOf(want), want.Fate)
	if !s.has("operator.key.journal") { // such a key cannot tell whether the disks of a planned stop were used before
		approve = append(approve, "--accept-lost-entries")
	}
	if s.has(withoutExceptions) {
		if err := s.refuseLostExceptions(approve); err != nil {
			return err
		}
	}
	var read struct {
		Statement string `json:"statement_sha256"`
	}
	if err := s.claviger(&read, approve...); err != nil {
		return err
	}
	if err := s.claviger(nil, append(approve, "--statement", read.Statement, "--key", "operator.key")...); err != nil {
		return err
	}
	if err := s.ready("b", "7302"); err != nil {
		return err
	}
	// Until the other nodes join, the cluster names them with their addresses of the recording, and some commands wait for them.
	if err := errors.Join(s.start("a", "clavigerd-sim", "a.yaml"), s.start("c", "clavigerd-sim", "c.yaml"), s.ready("a", "7301"), s.ready("c", "7303")); err != nil {
		return err
	}
	if err := s.allVote("b"); err != nil {
		return err
	}
	if want.PlannedStop {
		return nil
	}
	return s.reopenPolicies()
}

// shares are files with shares of the newest recovery key, in the clear: those in age files are opened with share.key.
func (s *site) shares() ([]string, error) {
	dirs, err := filepath.Glob(s.path("data/a/shares*"))
	if err != nil || len(dirs) == 0 {
		return nil, fmt.Errorf("no shares of the recovery key are stored: %w", err)
	}
	files, err := filepath.Glob(filepath.Join(dirs[len(dirs)-1], "share-*"))
	for i, name := range files {
		if filepath.Ext(name) != ".age" {
			continue
		}
		files[i] = s.path(fmt.Sprintf("share-%d", i))
		if err := s.decryptShare(name, files[i]); err != nil {
			return nil, err
		}
	}
	return files, err
}

func (s *site) decryptShare(from, to string) error {
	person, err := os.ReadFile(s.path("share.key"))
	if err != nil {
		return err
	}
	ids, err := age.ParseIdentities(bytes.NewReader(person))
	if err != nil {
		return err
	}
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	clear, err := age.Decrypt(armor.NewReader(in), ids...)
	if err != nil {
		return err
	}
	text, err := io.ReadAll(clear)
	return errors.Join(err, os.WriteFile(to, text, 0o600))
}

// policyOf is the node policy in force for commands that take no --genesis-policy.
func policyOf(want *clusterCase) []string {
	if len(want.Policy) > 0 && want.Policy[0] == "--genesis-policy" {
		return nil
	}
	return want.Policy
}

// archiveServer starts claviger-archive, which has the archives of a cluster with archive: remote.
func (s *site) archiveServer() error {
	if err := s.start("archive", "claviger-archive", "archive.yaml"); err != nil {
		return err
	}
	return s.until("claviger-archive answers", "archive", func() bool {
		_, err := s.c.output(s.dir, nil, filepath.Join(s.bin, "claviger-archive"), "list", "127.0.0.1:"+s.ports["7400"])
		return err == nil
	})
}

func (s *site) clusterID() (string, error) {
	raw, err := os.ReadFile(s.path("cluster.json"))
	if err != nil {
		return "", err
	}
	var file struct {
		ClusterID string `json:"cluster_id"`
	}
	return file.ClusterID, json.Unmarshal(raw, &file)
}

// key asks for a key and returns the SHA-256 of its text.
func (s *site) key(args ...string) (string, error) {
	var reply struct {
		Key    string `json:"key"`
		Public string `json:"public_key"`
	}
	if err := s.claviger(&reply, append([]string{"key", args[0], "--sim", "world.json"}, args[1:]...)...); err != nil {
		return "", err
	}
	if reply.Key+reply.Public == "" {
		return "", errors.New("no key in the reply")
	}
	sum := sha256.Sum256([]byte(reply.Key + reply.Public))
	return hex.EncodeToString(sum[:]), nil
}

// epochAfterRecovery returns the epoch of the recovered cluster.
func (want *clusterCase) epochAfterRecovery() int {
	if want.Resumes {
		return want.Recoveries + 1
	}
	return want.Recoveries + 2
}

// compareSomeKeys asks the recovered cluster for the keys of weak constraints, or for all others.
func (s *site) compareSomeKeys(want *clusterCase, weak bool) (breaks []string) {
	epoch := want.epochAfterRecovery()
	for _, k := range want.Keys {
		if k.isWeak() != weak {
			continue
		}
		args := append(k.Args[:len(k.Args):len(k.Args)], "--min-epoch", strconv.Itoa(epoch), "--generation", strconv.Itoa(max(k.Generation, 1)))
		if k.SHA256 == "" {
			if err := s.refused(append([]string{"key", args[0], "--sim", "world.json"}, args[1:]...)...); err != nil {
				breaks = append(breaks, "a retired key: "+err.Error())
			}
		} else if got, err := s.key(args...); err != nil {
			return append(breaks, err.Error())
		} else if got != k.SHA256 {
			breaks = append(breaks, "another key than before: key "+strings.Join(k.Args, " "))
		}
	}
	return breaks
}

// compareKeys asks the recovered cluster for every key that was handed out before, except those of compareWeakKeys.
func (s *site) compareKeys(want *clusterCase) []string {
	breaks := s.compareSomeKeys(want, false)
	epoch := want.epochAfterRecovery()
	if err := s.refused("key", "derive", "--sim", "world.json", "--machine", "app", "--image", "thief", "--name", "db", "--purpose", "aes-256", "--constraint", orders, "--generation", "1"); err != nil {
		breaks = append(breaks, err.Error())
	}
	var status struct {
		Epoch    int `json:"epoch"`
		Releases int `json:"log_size"`
	}
	if err := s.claviger(&status, "cluster", "status", "--sim", "world.json"); err != nil {
		breaks = append(breaks, err.Error())
	} else if status.Epoch != epoch || status.Releases < want.Releases {
		breaks = append(breaks, fmt.Sprintf("epoch %d with %d releases in the log, want %d and at least %d", status.Epoch, status.Releases, epoch, want.Releases))
	}
	return breaks
}

// startFunctions starts the function host, unless 'claviger dev' is one.
func (s *site) startFunctions() error {
	if s.procs["fn"] != nil {
		return nil
	}
	return errors.Join(s.start("fn", "claviger-fn-sim", "fn.yaml"), s.ready("fn", "7402"))
}

// compareCalls starts the function host on its old data and reads what functions stored. Then it deploys the project anew.
func (s *site) compareCalls(want *clusterCase) []string {
	if err := s.startFunctions(); err != nil {
		return one(err)
	}
	var breaks []string
	read := func() error {
		for _, call := range want.Calls {
			var reply struct {
				Value any `json:"value"`
			}
			if err := s.call(&reply, call.Args...); err != nil {
				return err
			}
			if !reflect.DeepEqual(reply.Value, call.Value) {
				breaks = append(breaks, fmt.Sprintf("%v returns %v, want %v", call.Args, reply.Value, call.Value))
			}
		}
		return nil
	}
	if err := read(); err != nil {
		return one(err)
	}
	if err := s.claviger(nil, "fn", "deploy", "--dir", "passwords", "--sim", "world.json"); err != nil {
		return append(breaks, err.Error())
	}
	return append(breaks, one(read())...)
}

func (s *site) call(into any, args ...string) error {
	return s.claviger(into, append([]string{"fn", "call", "--dir", "passwords", "--sim", "world.json"}, args...)...)
}

// compareReadings gives commands and compares what they say with what they said when the data were stored. An app that they call is
// started on its data, on another machine.
func (s *site) compareReadings(all []reading) (breaks []string) {
	for _, r := range all {
		r, exists := r.forCheckout()
		if !exists {
			continue
		}
		if r.Args[0] == "app" && s.procs["app"] == nil {
			if err := s.startApp("server"); err != nil {
				return one(err)
			}
		}
		if r.MayFail {
			_ = s.claviger(nil, r.Args...)
			continue
		}
		if r.Refused {
			breaks = append(breaks, one(s.refusedWith(r.Want, r.Args...))...)
			continue
		}
		got, err := s.ask(r.Args...)
		if err != nil {
			if breaks = append(breaks, err.Error()); r.Args[0] == "app" {
				breaks = append(breaks, "the app says: "+s.tail("app"))
			}
			return breaks
		}
		if r.Warns != "" && !hasWarning(got, r.Warns) {
			breaks = append(breaks, fmt.Sprintf("%s: warnings is %.200s, want the code %s", commandIn(r.Args), asJSON(got["warnings"]), r.Warns))
		}
		rewordHistory(r.Want["history"])
		for member, want := range r.Want {
			if !within(want, got[member]) {
				breaks = append(breaks, fmt.Sprintf("%s: %s is %.200s, want %.200s", commandIn(r.Args), member, asJSON(got[member]), asJSON(want)))
			}
		}
	}
	return breaks
}

// hasWarning compares only the code with which a warning begins, because its text may change.
func hasWarning(answer object, code string) bool {
	warnings, _ := answer["warnings"].([]any)
	return slices.ContainsFunc(warnings, func(warning any) bool { return strings.HasPrefix(fmt.Sprint(warning), code+": ") })
}

func asJSON(v any) []byte {
	raw, _ := json.Marshal(v)
	return raw
}

// within says whether a decoded value has all of another: members of objects, and elements of lists.
func within(want, got any) bool {
	switch want := want.(type) {
	case map[string]any:
		got, ok := got.(map[string]any)
		for name, member := range want {
			ok = ok && within(member, got[name])
		}
		return ok
	case []any:
		got, ok := got.([]any)
		for _, element := range want {
			ok = ok && slices.ContainsFunc(got, func(g any) bool { return within(element, g) })
		}
		return ok
	}
	return reflect.DeepEqual(want, got)
}
