package main

import (
	"bytes"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// What a log collector has of the guest's audit trail. The folder also has cursors: NAME.cursor, and in NAME.jsonl the lines after it.
const (
	trailFolder = "audit"
	savedTrail  = trailFolder + "/trail.jsonl"
	savedGrant  = trailFolder + "/shop.grant"
	savedLog    = trailFolder + "/published"
)

// trailCase is the part of expected.json about trailFolder.
type trailCase struct {
	Cursors []string `json:"cursors"` // files, without their extension
	// Readings verify the saved lines, and add a refusal to the trail.
	Readings []reading `json:"readings"`
}

// readTrail returns the JSON lines of the guest's audit trail.
func (s *site) readTrail(flags ...string) ([]byte, error) {
	args := append([]string{"audit", shop, "--json", "--sim", "world.json"}, flags...)
	out, err := s.c.output(s.dir, nil, filepath.Join(s.bin, "claviger"), args...)
	if err != nil {
		return nil, err
	}
	return out, s.noteFields("claviger audit", out)
}

// refusedRun is a request of another build, which the guest's policy does not allow.
func (g guest) refusedRun() []string {
	args := append(g.command("run"), "--key", "db=db.key")
	args[slices.Index(args, "--image")+1] = "thief"
	return args
}

// keepCursor leaves a cursor at the current end of the trail. A refusal comes first, so that the cursor has counts of refusals too.
func (s *site) keepCursor(want *clusterCase, g guest, name string) error {
	if err := errors.Join(os.MkdirAll(s.path(trailFolder), 0o700), s.refused(g.refusedRun()...)); err != nil {
		return err
	}
	cursor := trailFolder + "/" + name
	want.Trail.Cursors = append(want.Trail.Cursors, cursor)
	_, err := s.readTrail("--key", "alice", "--cursor", cursor+".cursor")
	return err
}

// keepTrail saves a grant, the whole trail, the lines after each cursor, and the published log. The guest must obtain nothing afterwards.
func (s *site) keepTrail(want *clusterCase, g guest) error {
	read := signed([]string{"audit", shop, "--json", "--grant", savedGrant})
	err := errors.Join(
		s.claviger(nil, signed([]string{"audit", "grant", shop, "--out", savedGrant}, "alice")...),
		s.saveOutput(savedTrail, read...),
		s.claviger(nil, signed([]string{"log", "publish", savedLog})...),
	)
	if err != nil {
		return err
	}
	for _, cursor := range want.Trail.Cursors {
		const moving = "moving.cursor"
		err := errors.Join(
			copyTree(s.path(moving), s.path(cursor+".cursor")),
			s.saveOutput(cursor+".jsonl", append(read, "--cursor", moving)...),
			s.remove(moving),
		)
		if err != nil {
			return err
		}
	}
	var verified clusterCase
	counts := []string{"verified", "refusals", "gaps", "policies"}
	err = s.remember(&verified, "", counts, "audit", "verify", savedTrail, "--log", savedLog, "--cluster", "cluster.json")
	want.Trail.Readings = append(verified.Readings, reading{Args: g.refusedRun(), Refused: true})
	return err
}

// checkTrail prints the items about the audit trail. The cluster has just been recovered, and the guest has obtained nothing since.
func (c *checker) checkTrail(s *site, name string, want *clusterCase) {
	if len(want.Trail.Readings) == 0 {
		return
	}
	epoch := want.Recoveries + 2
	c.item(name+": saved audit lines verify", func() []string { return s.compareReadings(want.Trail.Readings) })
	c.item(name+": audit trail", func() []string { return one(s.compareTrail(savedTrail, epoch, "--key", "alice")) })
	c.item(name+": audit cursors", func() (breaks []string) {
		for _, cursor := range want.Trail.Cursors {
			err := s.compareTrail(cursor+".jsonl", epoch, "--key", "alice", "--cursor", cursor+".cursor")
			breaks = append(breaks, one(err)...)
		}
		return breaks
	})
	c.item(name+": audit grant", func() []string { return one(s.checkGrant(epoch)) })
}

// compareTrail reads the trail. It wants the lines of a file in their order, then the gap of the recovery into epoch, and no more.
func (s *site) compareTrail(file string, epoch int, flags ...string) error {
	saved, err := os.ReadFile(s.path(file))
	if err != nil {
		return err
	}
	printed, err := s.readTrail(flags...)
	if err != nil {
		return err
	}
	want, savedErr := replicatedLines(saved)
	got, printedErr := replicatedLines(printed)
	if err := errors.Join(savedErr, printedErr); err != nil {
		return err
	}
	want = append(want, map[string]any{"outcome": "gap", "reason": "recovery", "epoch": float64(epoch)})
	if len(got) != len(want) {
		return fmt.Errorf("%s: the cluster gives %d lines, want %d", file, len(got), len(want))
	}
	for i, line := range want {
		for member, value := range line {
			if !within(value, got[i][member]) {
				return fmt.Errorf("%s, line %d: %s is %.200s, want %.200s", file, i+1, member, asJSON(got[i][member]), asJSON(value))
			}
		}
	}
	return nil
}

// replicatedLines decodes the key releases and the gaps between them. The lines about refusals last only as long as their node.
// The gap of a handover has no place in the trail: the command derives it from the policy's history.
func replicatedLines(text []byte) (lines []map[string]any, _ error) {
	for raw := range bytes.Lines(text) {
		var line map[string]any
		if err := json.Unmarshal(raw, &line); err != nil {
			return nil, err
		}
		if line["outcome"] == "gap" { // it has the time of the reading, and a text for people
			delete(line, "time")
			delete(line, "detail")
		}
		if line["node"] == nil && line["reason"] != "handed_over" {
			lines = append(lines, line)
		}
	}
	return lines, nil
}

// checkGrant wants the stored grant refused, because its epoch has ended. With a current epoch and expiry date, it must be accepted.
func (s *site) checkGrant(epoch int) error {
	var current struct{ Expires string }
	if err := s.claviger(&current, signed([]string{"audit", "grant", shop, "--out", "current.grant"}, "alice")...); err != nil {
		return err
	}
	// Renew only the date first, because an expired grant would be refused whatever its epoch.
	if err := s.renewGrant(epoch-1, current.Expires); err != nil {
		return err
	}
	if err := s.refused(signed([]string{"audit", shop, "--grant", savedGrant})...); err != nil {
		return err
	}
	if err := s.renewGrant(epoch, current.Expires); err != nil {
		return err
	}
	_, err := s.readTrail("--grant", savedGrant)
	return err
}

var (
	grantEpoch  = regexp.MustCompile(`"epoch": \d+`)
	grantExpiry = regexp.MustCompile(`"expires": "[0-9-]+"`)
)

// renewGrant turns the stored grant into the one that its release would write today. It uses no code of the checkout.
func (s *site) renewGrant(epoch int, expires string) error {
	var stored struct {
		Statement string
		Signature []byte
	}
	if err := s.load(savedGrant, &stored); err != nil {
		return err
	}
	// Ed25519 is deterministic, so this shows that signAsAlice signs as the release did.
	repeated, err := s.signAsAlice(stored.Statement)
	if err != nil {
		return err
	}
	if !bytes.Equal(repeated, stored.Signature) {
		return errors.New("the stored grant does not have Alice's signature")
	}
	statement := grantEpoch.ReplaceAllString(stored.Statement, fmt.Sprintf(`"epoch": %d`, epoch))
	statement = grantExpiry.ReplaceAllString(statement, fmt.Sprintf(`"expires": %q`, expires))
	signature, err := s.signAsAlice(statement)
	if err != nil {
		return err
	}
	renew := strings.NewReplacer(
		string(asJSON(stored.Statement)), string(asJSON(statement)),
		string(asJSON(stored.Signature)), string(asJSON(signature)),
	)
	return s.editFiles(func(raw []byte) []byte { return []byte(renew.Replace(string(raw))) }, savedGrant)
}

// signAsAlice returns the SSH signature of a statement, in its binary form.
func (s *site) signAsAlice(statement string) ([]byte, error) {
	armored, err := s.c.output(s.dir, []byte(statement), "ssh-keygen", "-Y", "sign", "-n", "claviger-v1", "-f", "alice")
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(armored)
	if block == nil {
		return nil, errors.New("ssh-keygen printed no signature")
	}
	return block.Bytes, nil
}
