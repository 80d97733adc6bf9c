package guestimage

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/secret"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const devApprover = " --key claviger-dev/dev-approver"

// enterDevFolder enters a folder whose service has a secret.
func enterDevFolder(t *testing.T) {
	testtier.Long(t)
	enterFolder(t, tree{"compose.yaml": "services: {web: {image: localhost/web, environment: [PASSWORD]}}", ".env": "PASSWORD=a"})
}

func startNewCluster(t *testing.T) *simsite.Dev {
	const anyPort = "127.0.0.1:0"
	options := simsite.DevOptions{Dir: connect.DevDirectory, Functions: anyPort, Public: anyPort, Fresh: true, Log: slog.New(slog.DiscardHandler)}
	cluster, err := simsite.StartDev(t.Context(), options)
	must(t, err)
	return cluster
}

// prepareGuest takes the steps of 'guest up' that use the cluster. It returns the last group of a pattern that the output must match.
func prepareGuest(t *testing.T, version, pattern string) string {
	t.Helper()
	var output strings.Builder
	u := upFlags{folder: folder{s: &cli.Streams{Err: &output}, development: true}, name: "notes", imageVersion: version}
	must(t, u.load(t.Context(), nil))
	if err := u.prepareCluster(t.Context()); err != nil {
		fmt.Fprint(&output, "error: ", err)
	}
	match := regexp.MustCompile(pattern).FindStringSubmatch(output.String())
	if match == nil {
		t.Fatalf("version %s: want %q in:\n%s", version, pattern, &output)
	}
	return match[len(match)-1]
}

func runAsApprover(t *testing.T, line string) {
	t.Helper()
	code, _, stderr := clitest.Program(policy.Command, secret.Command).Output(t, nil, strings.Fields(line)...)
	if code != 0 {
		t.Fatalf("%s: exit code %d\n%s", line, code, stderr)
	}
}

func TestNewBuildReplacesARevokedOne(t *testing.T) {
	enterDevFolder(t)
	defer startNewCluster(t).Close()
	const allowed = `the simulated build (TD:[\w: ]+)\n`
	const revoked = `error: .* has revoked image version .*\n.* another --image-version$`
	first := prepareGuest(t, "1", allowed)
	runAsApprover(t, "policy revoke dev/notes "+first+devApprover)
	prepareGuest(t, "1", revoked)

	runAsApprover(t, prepareGuest(t, "2", `(?s)error: .* claviger (policy allow .*)`))
	second := prepareGuest(t, "2", allowed)
	prepareGuest(t, "1", revoked)
	runAsApprover(t, "policy revoke dev/notes "+second+devApprover)
	prepareGuest(t, "2", revoked)
}

func TestSecretIsStoredOnlyAfterAChange(t *testing.T) {
	enterDevFolder(t)
	t.Run("first cluster", func(t *testing.T) {
		defer startNewCluster(t).Close()
		prepareGuest(t, "1", "dev/notes/env as version 1")
		clitest.Write(t, "own.env", "PASSWORD=b")
		runAsApprover(t, "secret put dev/notes/env --env-file own.env"+devApprover)
		prepareGuest(t, "1", "not stored again")
		clitest.Write(t, ".env", "PASSWORD=c")
		prepareGuest(t, "1", "dev/notes/env as version 3")
		runAsApprover(t, "secret delete dev/notes/env"+devApprover)
		prepareGuest(t, "1", "dev/notes/env as version 5")
		prepareGuest(t, "1", "not stored again")
	})
	defer startNewCluster(t).Close()
	prepareGuest(t, "1", "dev/notes/env as version 1")
}
