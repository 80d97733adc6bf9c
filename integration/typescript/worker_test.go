package typescript

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestHonoApp deploys an app with the genuine Hono, and calls it from the shell, from Node and from Chromium.
func TestHonoApp(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	dir := t.TempDir()
	host := testcluster.StartDev(t, dir)
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	shelltest.Run(t, dir, strings.NewReplacer("HOST", host, "HERE", here).Replace(`
set -x
export CLAVIGER_SIM=$PWD/claviger-dev/world.json
claviger fn init notes --worker --open --host HOST
cd notes
claviger fn test
mkdir node_modules
cp -r "HERE/`+repo.TypeScriptClient+`/node_modules/hono" node_modules/
cp "HERE/testdata/hono.js" index.js
claviger fn build | grep -x 'functions *fetch'
claviger fn deploy
printf hunter2 | claviger fn secret put TOKEN
get() { claviger fn fetch "$@"; }

head -c 100000 /dev/urandom >photo
get -X PUT -d @photo -H 'Authorization: Bearer hunter2' -H 'Content-Type: image/png' /files/photo
get -H 'Authorization: Bearer hunter2' /files/photo | cmp - photo
get -i -X HEAD -H 'Authorization: Bearer hunter2' /files/photo | grep -x 'Content-Type: image/png'
[ "$(get /last)" = photo ]
get -i -d user=ada /login >login
grep -x 'HTTP/1.1 302 Found' login
[ "$(grep -c '^Set-Cookie' login)" = 2 ]
[ "$(get -H "Cookie: $(grep -o 'session=[^;]*' login)" /me)" = 'hello ada' ]
[ "$(get /events | tr -d '\n')" = 'data: onedata: two' ]
[ "$(get -H 'Accept-Encoding: gzip' /large | gunzip | wc -c)" = 5000 ]
[ "$(get /late)" = 'a late route' ]
get /router | grep '^SmartRouter + '

# The worker's refusal is a response. That of the runtime is none.
get --json /files/photo | grep '"status": *401'
if get --fail /files/photo >out; then exit 1; fi
if claviger fn call use >>out; then exit 1; fi
cp deployment.json ..
sed -i 's/GREETING: hello/GREETING: bye/' project.yaml
claviger fn deploy
if get --dir .. --host HOST -i /last >>out 2>errors; then exit 1; fi
grep code_hash_mismatch errors
[ ! -s out ]

sed -i '/^worker:/d; /^env:/d' project.yaml
claviger fn hash 2>&1 | grep "write 'worker: true'"
`))
	var cluster struct {
		ID string `json:"cluster_id"`
	}
	raw, err := os.ReadFile(filepath.Join(dir, "claviger-dev", "cluster.json"))
	if err == nil {
		err = json.Unmarshal(raw, &cluster)
	}
	if err == nil {
		raw, err = os.ReadFile(filepath.Join(dir, "notes", "deployment.json"))
	}
	if err != nil {
		t.Fatal(err)
	}
	options := fmt.Appendf(nil, `{"host":%q,"cluster":%q,"deployment":%s}`, host, cluster.ID, raw)
	for name, got := range runTypeScript(t, repo.TypeScriptClient+"/test/worker.ts", options, nil) {
		if want := `[204,[0,255,195],302,2,"bye adä",401,"code_hash_mismatch","given up",[]]`; string(bytes.TrimSpace(got)) != want {
			t.Errorf("%s returned %s, want %s", name, got, want)
		}
	}
}
