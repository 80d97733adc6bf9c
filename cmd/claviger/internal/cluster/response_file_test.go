package cluster

import (
	"os"
	"path/filepath"
	"testing"
)

// A host supplies the request's folder, and can plant a symbolic link where the response is written. The link's target must not change.
func TestResponseFileFollowsNoLink(t *testing.T) {
	t.Parallel()
	mine := filepath.Join(t.TempDir(), "alice.key")
	if err := os.WriteFile(mine, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	shared := t.TempDir()
	if err := os.Symlink(mine, filepath.Join(shared, "answer.json")); err != nil {
		t.Fatal(err)
	}
	a := responseFile{document: filepath.Join(shared, "request.json"), awaitedName: "answer.json", unit: "shares", nextPerson: "holder"}
	name, err := a.write([]string{"share"})
	if raw, readErr := os.ReadFile(mine); readErr != nil || string(raw) != "secret" {
		t.Errorf("the file behind the link has changed: %q, %v; %s, %v", raw, readErr, name, err)
	}
}
