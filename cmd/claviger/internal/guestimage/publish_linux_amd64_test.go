package guestimage

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/secret"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/imagetest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern/governtest"
)

const (
	publishUpdate = "guest publish notes --policy acme/notes --key alice"
	publishFirst  = publishUpdate + " --operator-key operator --dns notes.acme.example --env-file production.env"
	isPublished   = "The image is published"
)

// fakeBuild stands in for the programs that would run deploy/image/build. It copies next.efi, and counts its calls.
const fakeBuild = `#!/bin/sh -e
while [ "$1" != --out ]; do shift; done
/bin/cp "$SITE/next.efi" "$2/claviger.efi"
/bin/cp "$SITE/next.efi" "$2/claviger.raw"
echo >>"$SITE/builds"
`

// publishSite is a working directory with a new cluster, and with a Compose project in the folder notes.
type publishSite struct {
	t       *testing.T
	env     []string
	nodes   *simcluster.Cluster
	image   string    // in a local registry
	answers io.Reader // the next command's standard input; by default it always says yes
}

func newPublishSite(t *testing.T) *publishSite {
	testtier.Long(t)
	s := &publishSite{t: t}
	enterFolder(t, tree{
		"notes/image.conf": "measure = --kind nitro-tpm\nallow = guest.yaml\ntime_servers = ntp.example",
		"notes/.env":       "PASSWORD=development",
		"production.env":   "PASSWORD=production",
		"builds":           "",
	})
	for _, program := range []string{"bash", "sudo", "mmdebstrap", guestProgram} {
		must(t, os.WriteFile(filepath.Join(os.Getenv("PATH"), program), []byte(fakeBuild), 0o755))
	}
	dir, err := os.Getwd()
	must(t, err)
	s.env = []string{"CLAVIGER_SIM=world.json", "HOME=" + dir, "SITE=" + dir, "PATH=" + os.Getenv("PATH")}
	for i, user := range []string{"alice", "bob"} {
		block, err := ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i + 1)}, 32)), "")
		must(t, err)
		clitest.Write(t, user, string(pem.EncodeToMemory(block)))
		clitest.Write(t, user+".pub", governtest.New(byte(i+1)).Text())
	}
	s.startCluster()
	s.image = imagetest.ServeEmptyImage(t)
	s.writeProject("1", "")
	return s
}

func (s *publishSite) startCluster() {
	world, err := sim.CreateWorld("world.json")
	must(s.t, err)
	nodes, err := simcluster.StartOnAWS(s.t.Context(), world, "nodes", simcluster.Slots[:1], slog.New(slog.DiscardHandler))
	must(s.t, err)
	s.nodes = nodes
	s.t.Cleanup(func() { s.nodes.Close() })
	file, err := json.Marshal(nodes.File())
	must(s.t, err)
	clitest.Write(s.t, "cluster.json", string(file))
	clitest.Write(s.t, "operator", fmt.Sprintf("%x\n", nodes.Operator.Seed()))
}

// writeProject writes a version of the Compose file, with further variables, and the image that fakeBuild makes of it.
func (s *publishSite) writeProject(version, variables string) {
	const format = "services: {web: {image: '%s', command: [serve, '%s'], environment: ['PASSWORD=${PASSWORD}', %s], x-claviger: {tls: /run/tls}}}\n"
	clitest.Write(s.t, "notes/compose.yaml", fmt.Sprintf(format, s.image, version, variables))
	clitest.Write(s.t, "next.efi", string(imagetest.UnifiedKernel(s.t, "quiet", version)))
}

// withFlag adds a flag with its value to a command line, in place of an earlier value.
func withFlag(line, flag string) string {
	return regexp.MustCompile(strings.Fields(flag)[0]+` \S+`).ReplaceAllString(line, "") + " " + flag
}

var shellWord = regexp.MustCompile(`'[^']*'|\S+`)

// runAndExpect runs a command, checks its exit code, and returns the last group of a pattern that its output must match.
func (s *publishSite) runAndExpect(wantCode int, line, pattern string) string {
	s.t.Helper()
	var args []string
	for _, word := range shellWord.FindAllString(line, -1) {
		args = append(args, strings.Trim(word, "'"))
	}
	input := s.answers
	if input == nil {
		input = strings.NewReader(strings.Repeat("yes\n", 9))
	}
	s.answers = nil
	var output strings.Builder
	code := clitest.Program(Command, policy.Command, secret.Command, cluster.Command)(s.t.Context(), args, s.env, input, &output, &output)
	match := regexp.MustCompile(pattern).FindStringSubmatch(output.String())
	if code != wantCode || match == nil {
		s.t.Fatalf("%s: exit code %d, want %d and %q in:\n%s", line, code, wantCode, pattern, &output)
	}
	s.t.Logf("$ %s\n%s", line, &output)
	return match[len(match)-1]
}

func (s *publishSite) expectBuilds(want int) {
	s.t.Helper()
	if got := len(clitest.Read(s.t, "builds")); got != want {
		s.t.Errorf("%d builds have run, want %d", got, want)
	}
}

// expectNoChange is like runAndExpect, and also checks that the policy, its proposals and its secrets stay as they are.
func (s *publishSite) expectNoChange(wantCode int, line, pattern string) {
	s.t.Helper()
	readState := func() string {
		return s.runAndExpect(0, "policy show acme/notes", `(?s).*`) + s.runAndExpect(0, "secret list acme/notes --key alice", `(?s).*`)
	}
	before := readState()
	s.runAndExpect(wantCode, line, pattern)
	if after := readState(); after != before {
		s.t.Errorf("%s has changed the cluster from:\n%s\nto:\n%s", line, before, after)
	}
}

func (s *publishSite) requireTwoApprovers() {
	document := s.runAndExpect(0, "policy new acme/notes --approver alice.pub --approver bob.pub --threshold 2 --dns notes.acme.example", `(?s).*`)
	clitest.Write(s.t, "policy.yaml", document)
	s.runAndExpect(0, "cluster team acme --member alice.pub --key operator", "accepted")
	s.runAndExpect(0, "cluster rights acme --domain acme.example --key operator", "accepted")
	s.runAndExpect(0, "policy propose policy.yaml --key alice", "The policy exists")
}

func TestPublishContinuesAfterAnInterruptionAtEachStep(t *testing.T) {
	s := newPublishSite(t)
	for _, next := range []string{"ADDS to the domains", "Create the policy", "Allow the image", "Store the secret"} {
		s.answers = strings.NewReader("yes\n")
		s.runAndExpect(1, publishFirst, `(?s)Type yes.*`+next+`.*Repeat the command`)
	}
	s.answers = strings.NewReader("yes\n")
	s.runAndExpect(0, publishFirst, isPublished)
	s.expectBuilds(1)
	if bundle := clitest.Read(t, "notes/out/ca.pem"); !strings.Contains(bundle, "BEGIN CERTIFICATE") {
		t.Errorf("ca.pem has %q, want a certificate", bundle)
	}

	s.expectNoChange(0, publishFirst, `(?s)signed already.*stays at version 1`)
	s.expectBuilds(2) // for Debian's updates

	s.writeProject("2", "")
	must(t, os.Remove("next.efi"))
	s.expectNoChange(1, publishUpdate, "no image was built")
	s.writeProject("2", "")
	s.answers = strings.NewReader("")
	s.runAndExpect(0, publishUpdate+" --yes --json", `"done":true,"revoke":\["claviger policy revoke`)
}

func TestPublishCreatesAnOpenPolicyAfterALoss(t *testing.T) {
	s := newPublishSite(t)
	slots := simcluster.Slots[:1]
	must(t, s.nodes.Kill(slots[0]))
	nodes, err := simcluster.RestartWithLoss(t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), slog.New(slog.DiscardHandler))
	must(t, err)
	s.nodes = nodes
	unlock := s.runAndExpect(1, publishFirst, `'claviger (cluster rights acme --unlock-names)'`) // the loss may include the name's owner
	s.runAndExpect(0, unlock+" --key operator", "accepted")
	s.runAndExpect(0, publishFirst, `(?s)policy propose --lost.*`+isPublished)
}

func TestPublishRefusesBadInputBeforeItSigns(t *testing.T) {
	s := newPublishSite(t)
	clitest.Write(t, "other.env", "PASWORD=a")
	must(t, os.Symlink("notes/.env", "link.env"))
	for flag, want := range map[string]string{
		"--env-file other.env":   "other.env lacks PASSWORD.*\n.*Add a line",
		"--env-file notes/.env":  "for development",
		"--env-file link.env":    "for development",
		"--secret token=hunter2": "an existing file",
		"--key operator":         "like an operator's key",
		"--policy notes":         "TEAM/NAME",
		"--dns https://a":        "certificates.dns",
	} {
		s.runAndExpect(2, withFlag(publishFirst, flag), want)
	}
	s.runAndExpect(2, publishUpdate, "needs --dns")
	s.runAndExpect(2, publishUpdate+" --dns a.example", "Pass --env-file")
	clitest.Write(t, "notes/OVMF.fd", "")
	clitest.Write(t, "notes/image.conf", "measure = --kind tdx --firmware OVMF.fd")
	s.runAndExpect(2, publishFirst+" --yes", "(?s)without RTMR0.*--rtmr0")
	s.runAndExpect(1, "cluster team acme", "acme")
	s.expectBuilds(0)
}

func TestPublishPrintsTheOperatorsCommands(t *testing.T) {
	s := newPublishSite(t)
	withoutOperator := strings.Replace(publishFirst, " --operator-key operator", "", 1)
	for _, command := range []string{"team", "rights"} {
		s.runAndExpect(0, s.runAndExpect(1, withoutOperator, `claviger (cluster `+command+` .*)OPERATOR_KEY`)+"operator", "accepted")
	}
	s.runAndExpect(0, withoutOperator, isPublished)
	s.expectNoChange(1, withFlag(publishFirst, "--key bob"), "not an approver")
	s.expectNoChange(2, publishFirst+" --dns other.example", "only to a new policy")
}

// delayedAnswer is an empty standard input that runs an action while the command waits at its first prompt.
type delayedAnswer struct{ action func() }

func (d delayedAnswer) Read([]byte) (int, error) {
	d.action()
	return 0, io.EOF
}

func (s *publishSite) answerAfter(action func()) {
	s.answers = io.MultiReader(delayedAnswer{action}, strings.NewReader("yes\n"))
}

// Another operator creates the team while publish waits for confirmation. Publish must fail, and leave that team as it is.
func TestPublishNeverReplacesATeam(t *testing.T) {
	s := newPublishSite(t)
	s.answerAfter(func() { s.runAndExpect(0, "cluster team acme --member bob.pub --key operator", "accepted") })
	s.runAndExpect(1, publishFirst, "the new team acme")
	s.runAndExpect(1, publishFirst, "is not a member")
}

func TestPublishWaitsForApproversAndForRevocations(t *testing.T) {
	s := newPublishSite(t)
	s.requireTwoApprovers()
	const approval = `needs 1 more approval.*\n\n  claviger (policy approve .*)KEY`
	approve := s.runAndExpect(cli.ExitPending, publishFirst, approval)
	s.answers = strings.NewReader("")
	put := s.runAndExpect(cli.ExitPending, publishFirst, `claviger (secret put .*)\n\nDo not start`)
	s.runAndExpect(0, approve+"bob", "applied")
	s.runAndExpect(0, s.runAndExpect(0, put, `claviger (secret approve .*)…`)+"bob", "is stored")
	s.runAndExpect(0, publishUpdate, isPublished)
	s.expectBuilds(1)

	s.writeProject("2", "")
	s.runAndExpect(cli.ExitPending, publishUpdate, approval)
	revoke := s.runAndExpect(0, withFlag(publishUpdate, "--key bob"), `claviger (policy revoke .*)`)

	const refusal = `(?s)removal that is waiting.*claviger policy approve`
	s.writeProject("3", "")
	s.answerAfter(func() { s.runAndExpect(0, revoke, "still needed: 1") })
	s.runAndExpect(1, publishUpdate, refusal)
	s.expectNoChange(1, publishFirst+" --yes", refusal)
	s.expectNoChange(1, withFlag(publishFirst+" --yes", "--key bob"), refusal)
}

// Repeating an earlier command must not restore a revoked build, a replaced or deleted secret, or a removed domain.
func TestPublishBringsBackNothingThatWasRemoved(t *testing.T) {
	s := newPublishSite(t)
	s.runAndExpect(0, publishFirst, isPublished)
	s.writeProject("2", "")
	s.runAndExpect(0, s.runAndExpect(0, publishUpdate, `claviger (policy revoke .*)`), "applied")
	s.writeProject("1", "")
	clitest.Write(t, "new.env", "PASSWORD=new")
	s.expectNoChange(1, publishUpdate+" --yes --env-file new.env", `(?s)REVOKED this build.*Do not start`)

	s.writeProject("2", "")
	s.runAndExpect(0, "secret put acme/notes/env --env-file new.env --key alice", "is stored")
	s.expectNoChange(0, publishFirst, `(?s)stays at version 2.*stored elsewhere, so check`)
	s.runAndExpect(0, "cluster rights acme --remove-domain notes.acme.example --key operator", "accepted")
	s.runAndExpect(0, publishFirst, isPublished)
	s.runAndExpect(0, "cluster rights acme", "no domain")
	s.runAndExpect(0, "secret delete acme/notes/env --key alice", "is deleted")
	s.expectNoChange(1, publishFirst, "has been DELETED")
}

func TestPublishNoticesTheNewSecretsOfAnUpdate(t *testing.T) {
	s := newPublishSite(t)
	s.runAndExpect(0, publishFirst, isPublished)
	s.writeProject("2", "'TOKEN=${TOKEN}'")
	s.expectNoChange(2, publishUpdate, "the policy acme/notes lacks TOKEN")
	s.expectNoChange(2, publishFirst, "production.env lacks TOKEN")
	clitest.Write(t, "production.env", "\ufeffPASSWORD=production\r\nTOKEN=a\r\n")
	s.runAndExpect(0, publishFirst, "REPLACES all of version 1")

	withSecret := strings.Replace(clitest.Read(t, "notes/compose.yaml"), "command:", "secrets: [license], command:", 1)
	clitest.Write(t, "notes/compose.yaml", withSecret+"secrets: {license: {external: true}}\n")
	s.expectNoChange(2, publishUpdate, "Add --secret license=FILE")
	clitest.Write(t, "license.txt", "abc")
	s.runAndExpect(0, publishUpdate+" --secret license=license.txt", isPublished)
	s.runAndExpect(0, "secret show acme/notes/license --key alice", "1, 3 bytes")
}

func TestPublishIgnoresASingleSecretThatNoVariableUses(t *testing.T) {
	s := newPublishSite(t)
	clitest.Write(t, "other.txt", "abc")
	clitest.Write(t, "production.env", "PASSWORD=abc\nOTHER=def\n")
	output := s.runAndExpect(0, publishUpdate+" --operator-key operator --dns a.example --env-file production.env --secret env.OTHER=other.txt",
		"(?s).*"+isPublished+".*")
	if strings.Contains(output, "NO EFFECT") {
		t.Errorf("publish says that env.OTHER replaces a variable, but the guest never reads that secret:\n%s", output)
	}
}

func TestPublishCountsSingleAndOptionalVariables(t *testing.T) {
	s := newPublishSite(t)
	s.writeProject("1", "'TOKEN=${TOKEN:-}'")
	clitest.Write(t, "password.txt", "abc")
	s.runAndExpect(0, publishUpdate+" --operator-key operator --dns a.example --secret env.PASSWORD=password.txt", "lacks these optional variables.*TOKEN")
	s.runAndExpect(0, "secret delete acme/notes/env.PASSWORD --key alice", "is deleted")
	s.expectNoChange(2, publishUpdate, "lacks PASSWORD")
	s.runAndExpect(0, "secret put acme/notes/env.PASSWORD --file password.txt --key alice", "is stored")
	s.runAndExpect(0, publishUpdate+" --env-file production.env", `(?s)PASSWORD in production.env has NO EFFECT.*Type yes`)
}

func TestImageHasMinimumsAndIsReproducible(t *testing.T) {
	s := newPublishSite(t)
	s.runAndExpect(0, publishFirst, isPublished)
	const saved = "notes/out/" + imageClusterFile
	published := clitest.Read(t, saved)
	if !strings.Contains(published, `"min_epoch":1,"min_node_policy":1`) {
		t.Fatalf("the image's cluster file is %s, want both minimums", published)
	}

	// A pin of another policy gives the same file. After a change of the node policy, only an offline build accepts it.
	otherPolicy := `{"policy": "POLICY:` + strings.Repeat("5e", 32) + `",`
	clitest.Write(t, "pin.json", strings.Replace(published, "{", otherPolicy, 1))
	s.runAndExpect(0, "cluster policy --renew --key operator", "accepted")
	s.runAndExpect(1, "guest build notes --cluster pin.json --policy acme/notes", "but the cluster has epoch 1 and node policy 2")
	s.runAndExpect(0, "guest build notes --cluster pin.json --policy POLICY:"+strings.Repeat("4e", 32), "")
	if got := clitest.Read(t, saved); got != published {
		t.Errorf("the second build has the cluster file %s, want %s", got, published)
	}

	offline := "guest build notes --policy POLICY:" + strings.Repeat("4e", 32)
	s.runAndExpect(0, offline, "lacks min_epoch or min_node_policy")
	status := s.runAndExpect(0, "cluster status --pin", `(?s).*`)
	clitest.Write(t, "current.json", status)
	s.runAndExpect(0, offline+" --cluster current.json", "policy allow")
	if got := clitest.Read(t, saved); !strings.Contains(got, `"min_node_policy":2,"min_node_policy_epoch":1`) {
		t.Errorf("the offline build has the cluster file %s, want the minimums of the given file", got)
	}
}
