package fn

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/atlength"
)

// TestMovedDataIsTheOwners: whoever reaches a function host can call what is deployed there, and the code that moves a project hands out
// all its data and its key. Here somebody who has only what the host has asks for both, at the old host and at the new one.
func TestMovedDataIsTheOwners(t *testing.T) {
	atlength.Only(t)
	t.Parallel()
	f := newFunctionHosts(t)
	f.fresh = true // the cluster knows that a host has the project
	from, to := f.start("one", "fn"), f.start("two", "new")
	if code, _, errs := claviger(t, f.env, "fn", "init", filepath.Join(f.dir, "pw"), "--host", from.URL); code != 0 {
		t.Fatal(errs)
	}
	f.fn(0, "deploy")
	f.fn(0, "call", "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)
	_, errs := f.fn(1, "deploy", "--host", to.URL)
	command := regexp.MustCompile(`(?m)^  claviger (fn move .*)$`).FindStringSubmatch(errs)
	if command == nil || !strings.HasSuffix(command[1], " --from "+from.URL) || strings.Contains(errs, "rolled_back") {
		t.Fatalf("the second host says %s", errs)
	}
	name := filepath.Join(f.dir, "pw", projectFile)
	raw, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, regexp.MustCompile(`(?m)^host: \S+`).ReplaceAll(raw, []byte("host: "+to.URL)), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, _, errs := claviger(t, f.env, strings.Fields(command[1])...); code != 0 {
		t.Fatal(errs)
	}
	if out, _ := f.fn(0, "call", "list", `"my long token"`); out != "[\"example.org\"]\n" {
		t.Errorf("after the move: %s", out)
	}

	var d fnDeployment
	if raw, err = os.ReadFile(filepath.Join(f.dir, "pw", deploymentFile)); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(raw, (*storedDeployment)(&d)); err != nil {
		t.Fatal(err)
	}
	project, err := functions.ParseProjectID(d.ProjectID)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.Get(from.URL + "/v1/runtime")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	var is struct {
		PublicKey []byte `json:"public_key"`
	}
	if err := json.NewDecoder(response.Body).Decode(&is); err != nil {
		t.Fatal(err)
	}
	stranger := &functions.Client{Endpoint: from.URL, Target: functions.Target{Runtime: d.Runtime, RuntimeKey: is.PublicKey, Project: project, Code: functions.HashCode([]byte("?"))}}
	_, err = stranger.Call(t.Context(), "key", []byte("[]"))
	refused, ok := errors.AsType[*functions.CallError](err)
	if !ok || refused.InForce == (functions.CodeHash{}) {
		t.Fatalf("the host knows which code is in force, and a stranger is not told: %v", err)
	}
	stranger.Target.Code = refused.InForce
	for _, call := range []string{`key []`, `page [[], 1000]`, `page ["", [], 1000]`, `restore []`, `store [[["x","eA=="]]]`, `part ["x", 0, 1]`, `append ["x","eA=="]`} {
		function, args, _ := strings.Cut(call, " ")
		if r, err := stranger.Call(t.Context(), function, []byte(args)); err == nil {
			t.Errorf("a stranger calls %s: %s", call, r.Value)
		} else if got := fmt.Sprint(err); !strings.Contains(got, "owner") {
			t.Errorf("%s: %v", call, err)
		}
	}
	f.stop(from)
	f.stop(to)
}
