package buildinfo

import (
	"os"
	"os/exec"
	"runtime/debug"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	t.Parallel()
	commit := strings.Repeat("0123456789", 4)
	want := Origin{Version: "v0.0.0-20261120101112-012345678901", Revision: commit}
	if got, ok := parseArchivedCommit(commit + " 1795169472\n"); !ok || got != want {
		t.Errorf("parseArchivedCommit = %+v, want %+v", got, want)
	}
	for _, bad := range []string{
		"", "$Format:%H %ct$\n", commit, commit + " ", commit + " soon", commit[1:] + " 1795169472", "x" + commit + " 1795169472", " 1795169472",
	} {
		if got, ok := parseArchivedCommit(bad); ok || got != (Origin{}) {
			t.Errorf("%q gives %+v; want a refusal", bad, got)
		}
	}
}

func TestOriginFromBuildInfo(t *testing.T) {
	t.Parallel()
	info := &debug.BuildInfo{Main: debug.Module{Version: "v1.2.3"}, Settings: []debug.BuildSetting{
		{Key: "vcs", Value: "git"}, {Key: "vcs.revision", Value: "abc"}, {Key: "vcs.modified", Value: "true"},
	}}
	if got := originFromBuildInfo(info); got != (Origin{Version: "v1.2.3", Revision: "abc", Modified: true}) {
		t.Errorf("originFromBuildInfo = %+v, want v1.2.3 at abc, modified", got)
	}
}

// parseArchivedCommit can read commit.txt as git archive expands it.
func TestArchiveNamesItsCommit(t *testing.T) {
	t.Parallel()
	head, err := exec.Command("git", "rev-parse", "HEAD").Output()
	if err != nil {
		t.Skip("this is no checkout")
	}
	if err := exec.Command("git", "cat-file", "-e", "HEAD:./commit.txt").Run(); err != nil {
		t.Skip("the file is not committed")
	}
	text, err := exec.Command("sh", "-c", "git -C ../.. archive HEAD internal/buildinfo/commit.txt | tar -xO").Output()
	if err != nil {
		t.Fatal(err)
	}
	if got, ok := parseArchivedCommit(string(text)); !ok || got.Revision != strings.TrimSpace(string(head)) {
		t.Errorf("%q gives %+v, the commit is %s", text, got, head)
	}
}

// The change log begins with the release that the binaries name, or with what is not released yet.
func TestChangeLogHasTheRelease(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	_, newest, _ := strings.Cut(string(text), "\n## ")
	newest, rest, _ := strings.Cut(newest, "\n")
	number, dev := strings.CutSuffix(Release, "-dev")
	if dev && newest != "Unreleased" {
		t.Errorf("the change log of %s begins with %q, want Unreleased", Release, newest)
	}
	if dev && strings.Contains(rest, "\n## "+number+":") {
		t.Errorf("the binaries are of %s, but the change log already lists %s as released", Release, number)
	}
	if !dev && !strings.HasPrefix(newest, number+":") {
		t.Errorf("the change log begins with %q, want release %s", newest, Release)
	}
}
