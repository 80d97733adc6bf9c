package integration

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/testing/atlength"
)

const install = "go install " + module + "/cmd/...@latest"

// TestFirstHour types what a new user types, each time in an empty folder. The user has Go, and no checkout, git, OpenSSH or Node. With -v
// it prints the transcripts. They leave out the flags that choose free ports.
func TestFirstHour(t *testing.T) {
	atlength.Only(t)
	t.Parallel()
	env := laptopWithGo(t)
	for _, story := range []struct {
		name string
		most int
		tell func(*newUser)
	}{{"key", 3, firstKey}, {"function", 4, firstFunction}, {"app", 6, firstApp}, {"cluster", 8, firstCluster}} {
		t.Run(story.name, func(t *testing.T) {
			u := &newUser{t: t, dir: t.TempDir(), env: env, port: freePorts(t)}
			defer func() { t.Logf("%d commands:\n\n%s", u.count, &u.transcript) }()
			story.tell(u)
			if u.count > story.most {
				t.Errorf("%d commands, and the promise is %d", u.count, story.most)
			}
		})
	}
}

func firstKey(u *newUser) {
	u.types(install)
	u.starts("claviger dev", "Interrupt to stop")
	u.types("claviger key derive --machine laptop --image orders --name db --purpose aes-256", `^using the simulator`, `^key +[0-9a-f]{64}$`)
}

func firstFunction(u *newUser) {
	u.types(install)
	u.starts("claviger dev", "Interrupt to stop")
	u.types("claviger fn init passwords")
	u.types("claviger fn call --dir passwords --deploy add 'my long token' example.org ada hunter2", `^using the simulator`)
	u.aside("claviger fn call --dir passwords get 'my long token' example.org", `^{"user":"ada","password":"hunter2"}$`)
}

func firstApp(u *newUser) {
	u.types(install)
	u.starts("claviger dev", "Interrupt to stop")
	if out := u.types("claviger init app notes", `go\.mod, go\.sum to notes`); !strings.Contains(out, "  cd notes\n  go test\n  go run .\n") {
		u.t.Error("the user is told to do more")
	}
	u.types("cd notes")
	u.dir = filepath.Join(u.dir, "notes")
	u.starts("go run .", "msg=listening")
	u.types("claviger app call notes write 'buy milk'", `^kept$`)
	u.aside("claviger app call notes read", `^buy milk$`)
	u.aside("claviger policy allow dev/notes C:"+strings.Repeat("74", 32)+" --key ../claviger-dev/dev-approver", "The change has been applied")

	// Two clones, far from the simulator, give the same program.
	build := regexp.MustCompile(`(?m)^GOTOOLCHAIN=.*`).Find(u.read("README.md"))
	if !bytes.Contains(u.read("go.mod"), []byte(module+" "+laptopVersion)) || build == nil {
		u.t.Fatalf("the README has the build command %q, and go.mod is\n%s", build, u.read("go.mod"))
	}
	var programs [][]byte
	for range 2 {
		clone := &newUser{t: u.t, dir: u.t.TempDir(), env: u.env}
		for _, name := range []string{"go.mod", "go.sum", "main.go", "cluster.json"} {
			clone.write(name, u.read(name))
		}
		clone.types(string(build))
		programs = append(programs, clone.read("notes"))
	}
	if !bytes.Equal(programs[0], programs[1]) {
		u.t.Error("two clones give different programs")
	}
}

// firstCluster counts from the moment when the operators have their keys. The simulator stands for three machines, and for the copying between them.
func firstCluster(u *newUser) {
	u.aside(install)
	u.aside("claviger sim init hardware >/dev/null")
	u.aside("export CLAVIGER_SIM=hardware/world.json")
	u.env = append([]string{"CLAVIGER_SIM=hardware/world.json"}, u.env...)
	for _, name := range []string{"alice", "bob", "carol"} {
		u.aside(fmt.Sprintf("claviger cluster operator-key --out %[1]s.key --share-key %[1]s-share.key >%[1]s.txt", name))
	}
	u.types("claviger here --machine kds-a --image clavigerd --kind tdx >here.txt")
	u.types(fmt.Sprintf("claviger cluster init production --here here.txt --operator alice.txt --operator bob.txt --operator carol.txt "+
		"--node 127.0.0.1:%d --node 127.0.0.1:%d --node 127.0.0.1:%d", u.port+1, u.port+2, u.port+3))
	founder := u.starts("clavigerd-sim --genesis production/a/node.yaml", "bootstrap is waiting")
	const approve = "claviger cluster approve --statement production/a/data/genesis/genesis-statement.json"
	id := regexp.MustCompile(`--cluster-id [0-9a-f]{64}`).FindString(u.types(approve, `^operators +2 of 3`, `^join key .*\n +lets 2 more nodes join, which get the root secrets`, "^Nothing was signed"))
	u.types(approve+" "+id+" --key alice.key --out alice.json", "^Wrote 1 of 2")
	u.types(approve+" "+id+" --key bob.key --with alice.json", "^Wrote 2 approvals")
	founder("bootstrapped a cluster")
	fmt.Fprint(&u.transcript, "(production/a/cluster.json is copied to the other two machines)\n\n")
	for _, slot := range []string{"b", "c"} {
		u.write("production/"+slot+"/cluster.json", u.read("production/a/cluster.json"))
		u.starts("clavigerd-sim production/"+slot+"/node.yaml", "")
	}
	u.aside("claviger cluster status --cluster production/a/cluster.json --wait 3 --timeout 3m", `^member c`, `^join key .*Moves left: 20`)
	if shares, _ := filepath.Glob(filepath.Join(u.dir, "production/a/data/shares/*.age")); len(shares) != 3 {
		u.t.Errorf("the shares are %q", shares)
	}
}

// newUser types into the terminals of one folder.
type newUser struct {
	t          *testing.T
	dir        string
	env        []string
	port       int // the base of free ports
	count      int
	transcript strings.Builder
}

func (u *newUser) shell(line string) *exec.Cmd {
	fmt.Fprintf(&u.transcript, "$ %s\n", line)
	for start, flags := range map[string]string{
		"claviger dev":      fmt.Sprintf(" --functions 127.0.0.1:%d --public 127.0.0.1:0", u.port+301),
		"claviger fn init":  fmt.Sprintf(" --host http://127.0.0.1:%d", u.port+301),
		"claviger app call": fmt.Sprintf(" --url http://127.0.0.1:%d", u.port+302),
		"claviger sim init": fmt.Sprintf(" --port %d", u.port),
	} {
		if strings.HasPrefix(line, start) {
			line += flags
		}
	}
	cmd := exec.Command("bash", "-c", line)
	cmd.Dir, cmd.Env = u.dir, append([]string{fmt.Sprintf("CLAVIGER_LISTEN=127.0.0.1:%d", u.port+302)}, u.env...)
	return cmd
}

// types gives a command that counts. Its output must have lines that match the patterns.
func (u *newUser) types(line string, patterns ...string) string {
	u.t.Helper()
	u.count++
	return u.run(line, patterns)
}

// aside gives a command that prepares or checks the story.
func (u *newUser) aside(line string, patterns ...string) {
	u.t.Helper()
	fmt.Fprint(&u.transcript, "(not counted) ")
	u.run(line, patterns)
}

func (u *newUser) run(line string, patterns []string) string {
	u.t.Helper()
	out, err := u.shell(line).CombinedOutput()
	fmt.Fprintf(&u.transcript, "%s\n", regexp.MustCompile(`(?m)^go: downloading .*\n`).ReplaceAll(out, nil))
	if err != nil {
		u.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).Match(out) {
			u.t.Errorf("%s prints no line %s", line, pattern)
		}
	}
	return string(out)
}

// starts leaves a command running in another terminal, and waits until it has printed a text. Await waits for a later text.
func (u *newUser) starts(line, text string) (await func(text string)) {
	u.t.Helper()
	u.count++
	p := &process{Cmd: u.shell(line)}
	p.Cmd.SysProcAttr, p.Cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, 10*time.Second
	if err := p.Start(); err != nil {
		u.t.Fatal(err)
	}
	u.t.Cleanup(p.Kill)
	shown := 0
	await = func(text string) {
		u.t.Helper()
		if err := p.Await(8*time.Minute, text); err != nil { // 'go run' compiles first
			u.t.Fatalf("%s: %v", line, err)
		}
		out := p.Output()
		fmt.Fprintf(&u.transcript, "%s\n", out[shown:])
		shown = len(out)
	}
	await(text)
	return await
}

func (u *newUser) read(name string) []byte {
	u.t.Helper()
	raw, err := os.ReadFile(filepath.Join(u.dir, name))
	if err != nil {
		u.t.Fatal(err)
	}
	return raw
}

func (u *newUser) write(name string, raw []byte) {
	u.t.Helper()
	if err := os.WriteFile(filepath.Join(u.dir, name), raw, 0o600); err != nil {
		u.t.Fatal(err)
	}
}

// program matches a Go file of a page and the name that stands above it.
var program = regexp.MustCompile("(?s)`([a-z/]+\\.go)`:\n\n```go\n(.*?)```")

// TestFirstApp does what docs/tutorials/first-app.md says: it makes the app and runs every command. The commands of docs/reference/go-sdk.md and
// the example of docs/how-to/functions.md follow on the same cluster. Only the ports differ, and what runs in other terminals
// runs in the background.
func TestFirstApp(t *testing.T) {
	atlength.Only(t)
	t.Parallel()
	page, base, dir := readPage(t, "docs/tutorials/first-app.md"), freePorts(t), t.TempDir()
	host, pcs, own := fmt.Sprintf("127.0.0.1:%d", base+301), fmt.Sprint(base+302), fmt.Sprintf("127.0.0.1:%d", base+203)
	writeFirstApp(t, dir, page, host)
	checkout, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	const started = " 2>notes.log & notes=$!\nuntil grep -q msg=listening notes.log; do kill -0 $notes; sleep 0.1; done\n"
	script := replaceOnce(t, "mkdir first\ncd first\n"+shellOf(page),
		"claviger init app notes\n", "claviger init app notes --source "+remedy.Path(checkout)+"\n",
		"claviger dev\n", "claviger dev --functions "+host+" >dev.log & dev=$!\n"+
			"until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done\n",
		"\nnotes/notes\n", "\nexport CLAVIGER_LISTEN="+own+"\nnotes/notes"+started,
		"\nCLAVIGER_MACHINE=server notes/notes\n", "\nkill $notes; wait $notes\nCLAVIGER_MACHINE=server notes/notes"+started,
		"claviger fn init passwords\n", "claviger fn init passwords --host http://"+host+"\n",
		// The checkout's go.work replaces 'go mod tidy', which would need a network.
		"go -C notes mod tidy\ngo -C notes run ./call ", "mkdir notes/call\ncp ../main.go notes/call\ngo -C notes run ./call ",
	)
	out := runShell(t, dir, strings.ReplaceAll(script, "claviger app call notes", "claviger app call --url http://"+own+" notes")+
		replaceOnce(t, shellOf(readPage(t, "docs/reference/go-sdk.md")),
			"--port 7500 ", "--port "+pcs+" ", "http://127.0.0.1:7500", "http://127.0.0.1:"+pcs,
		)+`
claviger fn init hello --host http://`+host+`
cp ../hello.js hello/index.js
claviger fn deploy --dir hello
claviger fn call --dir hello visit '"ada"'
kill $notes; wait $notes
sed -i 's/^\tName: .*/&\n\tVersion: "2",/' notes/main.go
go -C notes build
notes/notes || echo "other code: refused"
kill $dev
`)
	out = strings.ReplaceAll(out, "using the simulator in claviger-dev, which protects nothing\n", "")
	for _, want := range []string{
		"\nkept\nbuy milk\nbuy milk\n", "\n{\"user\":\"ada\",\"password\":\"hunter2\"}\n", "its approvers can allow it: claviger policy allow ", "other code: refused",
		"\nwant UpToDate, got OutOfDate\n", "\nage1", "\nverdict         genuine under a SIMULATED root",
		"\ntoken           result.jwt", "hello ada, for the 1. time",
	} {
		if strings.Count(out, want) != 1 {
			t.Errorf("the pages promise %q once:\n%s", want, out)
		}
	}
}

// writeFirstApp writes what readers copy from the pages: a program, and a function.
func writeFirstApp(t *testing.T, dir, page, host string) {
	t.Helper()
	programs := program.FindAllStringSubmatch(page, -1)
	if len(programs) != 1 {
		t.Fatalf("the page has %d programs", len(programs))
	}
	_, function, _ := strings.Cut(readPage(t, "docs/how-to/functions.md"), "```js\nexport async function visit")
	function, _, _ = strings.Cut("export async function visit"+function, "```")
	for name, text := range map[string]string{"hello.js": function, "main.go": strings.ReplaceAll(programs[0][2], "127.0.0.1:7401", host)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
