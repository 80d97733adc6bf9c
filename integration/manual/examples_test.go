package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	// The pages tell the reader to copy values from a call's result into variables, as in seller='"…"'. To do the same, the test saves the
	// output of each functionCall, and fills in each copiedValue from the JSON field of that name.
	functionCall = regexp.MustCompile(`(?m)^claviger fn call .*$`)
	copiedValue  = regexp.MustCompile(`\b([a-z]+)='"…"'`)
)

// TestExamplePages runs the READMEs of three examples, and checks the results that they promise. Then it checks that a new version of a
// function can read the data that the old one has handed over, but only if it declares "continues", as docs/how-to/functions.md describes.
func TestExamplePages(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	base, dir := testcluster.ReservePorts(t), t.TempDir()
	host := fmt.Sprintf("127.0.0.1:%d", base+301)
	checkout := harness.Checkout()
	if err := os.Symlink(checkout, filepath.Join(dir, "claviger")); err != nil {
		t.Fatal(err)
	}
	script := `mkdir first; cd first; export CLAVIGER_SIM=claviger-dev/world.json
claviger dev --functions ` + host + ` >dev.log & dev=$!
until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done
member() { grep -o "\"$1\":\"[^\"]*\"" answer | cut -d: -f2-; }
`
	for _, name := range []string{"auction", "salaries", "private-set-intersection"} {
		page := markdowntest.Script(repo.ReadFile(t, "examples/"+name+"/README.md"))
		if !copiedValue.MatchString(page) {
			t.Fatalf("the README of %s copies no value into a variable, want at least one", name)
		}
		script += copiedValue.ReplaceAllString(functionCall.ReplaceAllString(page, "$0 | tee answer"), "$1=$$(member $1)")
	}
	hash := markdowntest.First(t, repo.ReadFile(t, "docs/reference/functions.md"), "bash")
	script += `
claviger fn init notes --data code
cat >notes/index.js <<END
export const write = (text) => kv.put('users/ada', text);
export const read = () => kv.get('users/ada');
export const handOver = (next) => kv.release(next, 'users/');
END
claviger fn deploy --dir notes
claviger fn call --dir notes write '"buy milk"'
sed 's/const read/const readAgain/' notes/index.js >notes/next.js
next=$(claviger fn hash notes/next.js)
claviger fn call --dir notes handOver "\"$next\""
old=$(claviger fn hash --dir notes)
cd notes
test "$old  -" = "$(` + strings.TrimSpace(hash) + `)"
cd ..
mv notes/next.js notes/index.js
claviger fn deploy --dir notes
echo "without: $(claviger fn call --dir notes readAgain)"
echo "continues: [$old]" >>notes/project.yaml
claviger fn deploy --dir notes
echo "with: $(claviger fn call --dir notes readAgain)"
grep -A1 continues notes/deployment.json | grep -q "$old"
kill $dev
`
	script = strings.ReplaceAll(script, " --data ", " --host http://"+host+" --data ")
	out := shelltest.Run(t, dir, script)
	for _, want := range []string{
		"\n{\"won\":true,\"price\":180000}\n", "\n{\"of\":3,\"less\":1,\"equal\":0,\"more\":1}\n", "\n[\"bob@example.org\"]\n",
		"\n{\"joined\":true,\"common\":[\"bob@example.org\"]}\n", "\nwithout: null\n", "\nwith: \"buy milk\"\n",
	} {
		if strings.Count(out, want) != 1 {
			t.Errorf("the pages promise %q once:\n%s", want, out)
		}
	}
}

// TestHospitalsPage runs the Python guide and the hospitals example, and checks the example's result and its own tests.
func TestHospitalsPage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	interpreter, dir := pythontest.Folder(t), t.TempDir()
	host := fmt.Sprintf("127.0.0.1:%d", testcluster.ReservePorts(t)+301)
	checkout := harness.Checkout()
	if err := os.Symlink(checkout, filepath.Join(dir, "claviger")); err != nil {
		t.Fatal(err)
	}
	pages := markdowntest.Script(repo.ReadFile(t, "docs/how-to/python.md")) + markdowntest.Script(repo.ReadFile(t, "examples/hospitals/README.md"))
	// The host compiles Python at the first deployment, which is slow beside other tests.
	addFlags := strings.NewReplacer(" --python", " --python --host http://"+host, "fn deploy ", "fn deploy --timeout 5m ", "fn call ", "fn call --timeout 5m ")
	out := shelltest.Run(t, dir, `mkdir first; cd first; export CLAVIGER_SIM=claviger-dev/world.json CLAVIGER_PYTHON='`+interpreter+`'
claviger dev --functions `+host+` >dev.log & dev=$!
until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done
`+addFlags.Replace(pages)+"kill $dev\n")
	if !regexp.MustCompile(`(?m)^0\.(5[5-9]|6[0-5]?)$`).MatchString(out) {
		t.Errorf("the page promises a risk near 0.6:\n%s", out)
	}
	if !strings.Contains(out, "test_only_members_see_the_study") || !strings.Contains(out, "3 passed, 0 failed") {
		t.Errorf("want the example's three tests to pass:\n%s", out)
	}
}
