package compose

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestLogReadersDoNotDependOnTheirSpelling(t *testing.T) {
	key := governtest.New(1).Text() + " alice"
	for _, list := range []string{"[keys/alice.pub]", "[./windows.pub]", "[" + key + "]", "[windows.pub, keys/alice.pub]"} {
		f := newFolder(t, webWith("")+"x-claviger: {log_readers: "+list+"}")
		f.writeFile("keys/alice.pub", key+"\n")
		f.writeFile("windows.pub", "\ufeff"+key+" \r\n\r\n")
		if got := f.loadProject().Manifest().LogReaders; !slices.Equal(got, []string{key}) {
			t.Errorf("%s: readers = %q, want %q", list, got, key)
		}
	}
}

func TestBadLogReadersAreRefused(t *testing.T) {
	for list, want := range map[string]string{
		"alice.pub":          "expected a list",
		"[missing.pub]":      "missing.pub",
		"[~/alice.pub]":      "copy the public key there",
		"[../alice.pub]":     "copy the public key there",
		"[alice]":            "this is a secret key",
		"[operator.key]":     "name a .pub file",
		"[ssh-ed25519 AAAA]": "is not a public SSH key",
	} {
		f := newFolder(t, webWith("")+"x-claviger: {log_readers: "+list+"}")
		f.writeFile("alice", "-----BEGIN OPENSSH PRIVATE KEY-----\nMARKER\n")
		f.writeFile("operator.key", "MARKER\n")
		refusal := f.loadExpectingRefusal()
		wantText(t, refusal, want)
		if strings.Contains(refusal, "MARKER") {
			t.Errorf("%s: the refusal quotes a secret: %s", list, refusal)
		}
	}
}

func TestHTTPSExampleIsAcceptedWithoutWarnings(t *testing.T) {
	f := newFolder(t, "")
	f.dir = t.TempDir()
	must(t, os.CopyFS(f.dir, os.DirFS("../../../../examples/https")))
	f.writeFile("reader.pub", governtest.New(1).Text())
	f.loadProject()
	if f.messages != "" {
		t.Errorf("loading examples/https printed %q, want nothing", f.messages)
	}
}
