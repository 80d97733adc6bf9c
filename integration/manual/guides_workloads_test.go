package manual

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// This file has the workloads of TestGuidesLoseNothing: a function host, a guest's credentials and secret, and programs under
// 'claviger run'. guides_test.go has the overview and the terms.

// A guideItem is data or a key that a workload must keep.
type guideItem struct {
	name      string
	hasRecord bool                               // a key record beside the data names the key version that it needs
	inCluster bool                               // the cluster stores it, so no backup of a workload has it
	read      func() (guideReading, guideOutput) // the output has failed if the item is unavailable
	write     func(data string) (acknowledged string)
	program   *guideProgram // the program that owns the item, if any
}

// A guideHost is a function host that keeps its projects in files.
type guideHost struct {
	site    *guideSite
	name    string // of its machine, and of its data directory
	port    int
	process *processtest.Process
	logRead int // the length of the log at the last successful command

	rotationsDone int // how often the log had storesMoved before the current rotation
}

const guideFunctions = `export async function put(value) { await kv.put("k", value); }
export async function get() { return kv.get("k", "text"); }
export function key() { return crypto.getProjectKey(); }
`

// startDaemon starts the host unless it is running. It waits until the host is ready, or has logged an error or a command for the
// approvers.
func (h *guideHost) startDaemon() {
	if h.process != nil && h.process.Lives() {
		return
	}
	h.site.writeFile(h.name+".yaml", fmt.Sprintf(`listen: {api: "127.0.0.1:%d", admin: "127.0.0.1:%d"}
data: %s
cluster: cluster.json
runtime: %s
open_to_any_owner: true
sim: {world: hardware/world.json, machine: %[3]s}
`, h.port, h.port+1, h.name, h.site.constraint))
	h.process = h.site.startServer("claviger-fn-sim "+h.name+".yaml", "msg=ready", "level=ERROR", "claviger policy", "claviger repair")
	h.logRead = 0
}

func (h *guideHost) stopDaemon() { h.process.End(syscall.SIGTERM) }

// deployProject creates and deploys a project with the given "data" setting.
func (h *guideHost) deployProject(project, data string) {
	h.site.mustRun("claviger fn init %s --host http://127.0.0.1:%d --runtime %s >/dev/null", project, h.port, h.site.constraint)
	h.site.mustRun("rm %[1]s/*.test.js; sed -i 's/^data:.*/data: %[2]s/' %[1]s/project.yaml", project, data)
	h.site.writeFile(project+"/index.js", guideFunctions)
	h.site.mustRun("claviger fn deploy --dir %s", project)
}

// runCommand runs a command against the host. If it fails, the output also has the warnings that the host has logged since the last
// success, because an operator would look there.
func (h *guideHost) runCommand(command string) guideOutput {
	output := h.site.runCommand(command)
	log := h.process.Output()
	if !output.failed {
		h.logRead = len(log)
		return output
	}
	warnings := warningsIn(log[h.logRead:])
	h.site.addToTranscript("The host has logged:\n%s", warnings)
	output.text += warnings
	return output
}

// warningsIn returns the quoted values of the warnings and errors in a log, each on lines of its own.
func warningsIn(log string) (text string) {
	for _, line := range regexp.MustCompile(`level=(WARN|ERROR) .*`).FindAllString(log, -1) {
		for _, value := range regexp.MustCompile(`"(\\.|[^"\\])*"`).FindAllString(line, -1) {
			if plain, err := strconv.Unquote(value); err == nil {
				text += plain + "\n"
			}
		}
	}
	return text
}

func (h *guideHost) callFunction(project, call string) guideOutput {
	return h.runCommand("claviger fn call --timeout 30s --dir " + project + " " + call)
}

// storeItem is the value that a project keeps in its store.
func (h *guideHost) storeItem(project string) guideItem {
	read := func() (guideReading, guideOutput) {
		output := h.callFunction(project, "get")
		return guideReading{data: lastLineOf(output.text)}, output
	}
	write := func(data string) (acknowledged string) {
		for i := range 3 { // a single write could go unnoticed, because a store may be one commit ahead of its rollback register
			acknowledged = fmt.Sprintf(`"%s, part %d"`, data, i+1)
			output := h.callFunction(project, fmt.Sprintf("put '%s'", acknowledged))
			if output.failed {
				h.site.t.Fatalf("the write to %s failed:\n%s", project, output.text)
			}
		}
		return acknowledged
	}
	return guideItem{name: "the store of a project", hasRecord: true, read: read, write: write}
}

// keyItem is the key of a project without data.
func (h *guideHost) keyItem(project string) guideItem {
	read := func() (guideReading, guideOutput) {
		output := h.callFunction(project, "key")
		return guideReading{key: lastLineOf(output.text)}, output
	}
	return guideItem{name: "the project without data", hasRecord: true, read: read}
}

func lastLineOf(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndexByte(text, '\n')+1:]
}

// execStart returns the command of a shipped unit, with systemd's variables and specifiers filled in.
func (s *guideSite) execStart(unit, options string) string {
	text := repo.ReadFile(s.t, "deploy/systemd/guest/"+unit)
	line := regexp.MustCompile(`(?m)^ExecStart=(.*)`).FindStringSubmatch(text)
	if line == nil {
		s.t.Fatalf("%s has no ExecStart", unit)
	}
	values := strings.NewReplacer("$OPTIONS", options, "$DEVICE", "disk.img", "%i", "data")
	return s.inGuest(values.Replace(line[1]))
}

// credentialItem is a key that a service obtains from the credentials unit, by its name alone.
func (s *guideSite) credentialItem(keyName string) guideItem {
	read := func() (guideReading, guideOutput) {
		socket := filepath.Join(os.TempDir(), "claviger-"+rand.Text()) // the path of a socket must be short
		defer os.Remove(socket)
		command := s.execStart("claviger-credentials.service", "--key "+keyName+"=db.key") + " --socket " + socket
		server := s.startServer(command, "msg=ready")
		key := s.loadCredential(socket, "db.key")
		if err := server.Await(harness.Timeout, "credential given", "no credential"); err != nil {
			s.t.Fatal(err)
		}
		server.Kill()
		log := warningsIn(server.Output())
		s.transcript.WriteString(log)
		return guideReading{key: fmt.Sprintf("%x", sha256.Sum256(key))}, guideOutput{command: command, text: log, failed: len(key) != 32}
	}
	return guideItem{name: "the key " + keyName + " without a record", read: read}
}

// secretValueFile has the current value of the site's secret, as its owner keeps it outside the cluster.
const secretValueFile = "password"

// secretItem is a secret that the policy's writer replaces, and that a guest reads.
func (s *guideSite) secretItem() guideItem {
	write := func(data string) string {
		s.writeFile(secretValueFile, data)
		s.mustRun("claviger secret put %s/password --file %s --key pipeline", guidePolicy, secretValueFile)
		return data
	}
	read := func() (guideReading, guideOutput) {
		output := s.runCommand(s.inGuest("claviger run") + ` --secret password=password -- sh -c 'cat $CLAVIGER_KEYS/password; echo'`)
		return guideReading{data: lastLineOf(output.text)}, output
	}
	write("nothing")
	return guideItem{name: "the writer's secret", hasRecord: true, inCluster: true, read: read, write: write}
}

// loadCredential requests a credential as systemd does. It reads up to 33 bytes, because a key has 32 and a refusal is longer.
func (s *guideSite) loadCredential(socket, id string) []byte {
	asker := &net.UnixAddr{Net: "unix", Name: "@" + rand.Text() + "/unit/orders.service/" + id}
	conn, err := net.DialUnix("unix", asker, &net.UnixAddr{Net: "unix", Name: socket})
	if err != nil {
		s.t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(harness.Timeout)); err != nil {
		s.t.Fatal(err)
	}
	content, err := io.ReadAll(io.LimitReader(conn, 33))
	if err != nil {
		s.t.Fatal(err)
	}
	return content
}

// A guideProgram gets its key from 'claviger run', with the settings that a page teaches. Its volume holds its data and its key record.
type guideProgram struct {
	site     *guideSite
	volume   string
	keyFile  string   // the key with which it reads its data
	deployed string   // its current --key flags
	changes  []string // what the page does after a rotation, in order: new flags, or a command that removes a file
	backedUp bool
	otherKey string // a second key that it has been given, with which it re-encrypts
}

var (
	runKeyFlag     = regexp.MustCompile(`--key [a-z0-9-]+=([^, ]+)\S*`)
	recordSetting  = regexp.MustCompile(`record=([^, ]+)`)
	versionSetting = regexp.MustCompile(`,(?:version|keep)=[^, ]+`)
	programStep    = regexp.MustCompile(fencedBlock.String() + "|`(" + versionSetting.String() + ")`")
)

// programOf returns the program that a page shows, or nil if it shows none with a key record. Its first 'claviger run' is the usual start.
// Each later one is a redeployment, and so is a setting such as `,version=2` in the text after it.
func (s *guideSite) programOf(page, keyName string) *guideProgram {
	var steps []string
	for _, m := range programStep.FindAllStringSubmatch(repo.ReadFile(s.t, page), -1) {
		if setting := m[3]; setting != "" && len(steps) > 0 {
			steps = append(steps, versionSetting.ReplaceAllString(steps[0], "")+setting)
		}
		for _, command := range commandsOfBlock(m[1], m[2]) {
			if strings.HasPrefix(command, "claviger run ") {
				steps = append(steps, strings.Join(runKeyFlag.FindAllString(command, -1), " "))
			} else if strings.HasPrefix(command, "rm ") {
				steps = append(steps, command)
			}
		}
	}
	if len(steps) == 0 || !recordSetting.MatchString(steps[0]) {
		return nil
	}
	p := &guideProgram{site: s, volume: "volumes/" + keyName, keyFile: runKeyFlag.FindStringSubmatch(steps[0])[1]}
	record := recordSetting.FindStringSubmatch(steps[0])[1]
	ours := strings.NewReplacer("--key db=", "--key "+keyName+"=", record, path.Join(p.volume, path.Base(record)))
	p.deployed = ours.Replace(steps[0])
	for _, step := range steps[1:] {
		p.changes = append(p.changes, ours.Replace(step))
	}
	s.mustRun("mkdir -p %[1]s; echo nothing >%[1]s/data", p.volume)
	return p
}

// runOnce runs the program, which prints its data and a hash of each of its keys. During a rotation it has two keys. The reading has the
// second one if the marker file "reencrypted" is in its volume.
func (p *guideProgram) runOnce() (got guideReading, output guideOutput) {
	const script = `echo "data $(cat $0/data)"; cd $CLAVIGER_KEYS; sha256sum *`
	output = p.site.runCommand(fmt.Sprintf("%s %s -- sh -c '%s' %s", p.site.inGuest("claviger run"), p.deployed, script, p.volume))
	if data := regexp.MustCompile(`(?m)^data (.*)`).FindStringSubmatch(output.text); data != nil {
		got.data = data[1]
	}
	var others []string
	p.otherKey = ""
	for _, m := range regexp.MustCompile(`(?m)^([0-9a-f]{64})  (\S+)$`).FindAllStringSubmatch(output.text, -1) {
		if m[2] == p.keyFile {
			got.key = m[1]
		} else {
			others = append(others, m[1])
		}
	}
	if at := slices.IndexFunc(others, func(key string) bool { return key != got.key }); at >= 0 {
		p.otherKey = others[at]
	}
	if _, err := os.Stat(filepath.Join(p.site.dir, p.volume, "reencrypted")); err == nil && p.otherKey != "" {
		got.key = p.otherKey
	}
	return got, output
}

func (p *guideProgram) asItem(name string) guideItem {
	write := func(data string) string {
		p.site.writeFile(p.volume+"/data", data)
		return data
	}
	return guideItem{name: name, hasRecord: true, read: p.runOnce, write: write, program: p}
}
