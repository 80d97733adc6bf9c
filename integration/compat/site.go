package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// site is a simulated cluster in a temporary folder, with the processes that this program started there. Its files name the ports
// that 'claviger sim init' gives; in the folder they are replaced by free ones.
type site struct {
	c      *checker
	dir    string
	bin    string            // the commands to run
	env    []string          // for daemons, beside the environment of this program
	ports  map[string]string // by the port in the stored files
	procs  map[string]*process
	server string // the folder of its PostgreSQL server, if it has one
	store  string // the URL of the database for its app, which has files without one

	machines map[string]string // by slot, for the nodes that bootNode starts on another machine than their own

	agentGuest guest // the identity of the agent for sealing, if it is not that of the program ledger
}

// patience is how long the check waits for something that must happen. It is long, for machines that are busy with other work.
const patience = 90 * time.Second

type process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when it has ended
}

var (
	storedPorts = []string{"5432", "7101", "7102", "7103", "7201", "7202", "7203", "7301", "7302", "7303", "7400", "7401", "7402", "7411", "7412", "7420", "7443", "7501", "7502", "7503", "8080", "8081", "8200"}
	storedAddr  = regexp.MustCompile(`(127\.0\.0\.1|localhost):[0-9]+`)
	textFiles   = []string{"*.yaml", lockFile, developmentLock, pinFile, offlinePinFile, "cluster.json", "*/cluster.json", "*/project.yaml", "disk-*/node.yaml", "production/cluster.yaml", "production/*/node.yaml", "production/*/cluster.json", "expected.json", "data/*/store.url.json", "*/*/backup-access.json", "*/*/peers.json", "*/*/members.json"}
)

// newSite copies what is stored in from, which may be nothing, and gives it ports of its own. The caller must close the site.
func (c *checker) newSite(from string) (*site, error) {
	dir, err := os.MkdirTemp(c.tmp, "site-")
	if err != nil {
		return nil, err
	}
	s := &site{c: c, dir: dir, bin: c.bin, procs: map[string]*process{}}
	if s.ports, err = freePorts(); err != nil {
		return nil, err
	}
	if from == "" {
		return s, nil
	}
	if err := errors.Join(copyTree(dir, from), s.mapPorts(s.ports)); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// close kills the site's processes, and makes its ports available to later sites.
func (s *site) close() {
	s.stop(false)
	givenMu.Lock()
	defer givenMu.Unlock()
	for _, port := range s.ports {
		delete(given, port)
	}
}

// given are the ports of the open sites. A port is free while its process is down, and must not go to another site then.
var (
	givenMu sync.Mutex
	given   = map[string]bool{}
)

// freePorts finds a port for each of the stored ones, all outside the range that systems take for outgoing connections. The ports keep their
// distances, because 'cluster init' derives a node's other ports from the first.
func freePorts() (map[string]string, error) {
	givenMu.Lock()
	defer givenMu.Unlock()
	for range 10000 {
		ports, offset := map[string]string{}, 5000+rand.IntN(17000)
		for _, stored := range storedPorts {
			number, _ := strconv.Atoi(stored)
			port := strconv.Itoa(number + offset)
			if given[port] {
				break
			}
			l, err := net.Listen("tcp", "127.0.0.1:"+port)
			if err != nil || l.Close() != nil {
				break
			}
			ports[stored] = port
		}
		if len(ports) == len(storedPorts) {
			for _, port := range ports {
				given[port] = true
			}
			return ports, nil
		}
	}
	return nil, errors.New("no free ports were found on 127.0.0.1")
}

// mapPorts rewrites the addresses in the site's text files.
func (s *site) mapPorts(to map[string]string) error {
	return s.editFiles(func(raw []byte) []byte { return mapAddresses(raw, to) }, textFiles...)
}

func mapAddresses(text []byte, to map[string]string) []byte {
	return storedAddr.ReplaceAllFunc(text, func(addr []byte) []byte {
		host, port, _ := strings.Cut(string(addr), ":")
		if p, ok := to[port]; ok {
			port = p
		}
		return []byte(host + ":" + port)
	})
}

// portsToStore is the inverse of s.ports.
func (s *site) portsToStore() map[string]string {
	back := map[string]string{}
	for stored, own := range s.ports {
		back[own] = stored
	}
	return back
}

// eachFile calls do for the site's files and folders that match the patterns.
func (s *site) eachFile(patterns []string, do func(name string) error) error {
	for _, pattern := range patterns {
		names, err := filepath.Glob(s.path(pattern))
		for _, name := range names {
			err = errors.Join(err, do(name))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *site) remove(patterns ...string) error { return s.eachFile(patterns, os.RemoveAll) }

func (s *site) editFiles(edit func([]byte) []byte, patterns ...string) error {
	return s.eachFile(patterns, func(name string) error {
		raw, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		return os.WriteFile(name, edit(raw), 0o600)
	})
}

// copyTree copies files for their owner only, whatever their mode: version control does not keep it.
func copyTree(to, from string) error {
	return filepath.WalkDir(from, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(from, name)
		if err != nil {
			return err
		}
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(to, rel), 0o700)
		}
		raw, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, rel), raw, 0o600)
	})
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

// start runs a daemon until stop or the end of this program; its log is in NAME.log. A program that is none of the commands has its path.
func (s *site) start(name, program string, args ...string) error {
	if !filepath.IsAbs(program) {
		program = filepath.Join(s.bin, program)
	}
	cmd := exec.CommandContext(s.c.ctx, program, args...)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.env...)
	return s.launch(name, cmd)
}

// launch is start for a command that is put together.
func (s *site) launch(name string, cmd *exec.Cmd) error {
	log, err := os.Create(s.path(name + ".log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	p := &process{cmd, make(chan struct{})}
	go func() { _ = cmd.Wait(); close(p.done) }()
	s.procs[name] = p
	return nil
}

// stop ends every process of the site and waits for them: politely first if asked to.
func (s *site) stop(politely bool) {
	var names []string
	for name := range s.procs {
		if name != "postgres" {
			names = append(names, name)
		}
	}
	s.end(politely, names...)
	s.stopPostgres()
}

// end ends some processes, all at a time.
func (s *site) end(politely bool, names ...string) {
	for _, name := range names {
		if politely {
			_ = s.procs[name].cmd.Process.Signal(os.Interrupt)
		} else {
			_ = s.procs[name].cmd.Process.Kill()
		}
	}
	for _, name := range names {
		p := s.procs[name]
		select {
		case <-p.done:
		case <-time.After(10 * time.Second):
			_ = p.cmd.Process.Kill()
			<-p.done
		}
		delete(s.procs, name)
	}
}

// until waits for something to hold. It gives up when a process that it needs has ended, with the end of its log.
func (s *site) until(what, process string, done func() bool) error {
	for limit := time.Now().Add(patience); time.Now().Before(limit) && s.c.ctx.Err() == nil; time.Sleep(30 * time.Millisecond) {
		if done() {
			return nil
		}
		if p := s.procs[process]; p != nil {
			select {
			case <-p.done:
				return fmt.Errorf("%s ended before %s: %s", process, what, s.tail(process))
			default:
			}
		}
	}
	return fmt.Errorf("did not happen: %s: %s", what, s.tail(process))
}

// tail is how the log of a process begins, where a refused configuration is named, and how it ends.
func (s *site) tail(process string) string {
	raw, _ := os.ReadFile(s.path(process + ".log"))
	text := s.c.plain(string(raw))
	if len(text) > 600 {
		text = text[:250] + " … " + text[len(text)-350:]
	}
	return text
}

func (s *site) await(file, process string) error {
	return s.until(file, process, func() bool {
		_, err := os.Stat(s.path(file))
		return err == nil
	})
}

// ready waits until the admin port, as the stored files name it, says ready.
func (s *site) ready(process, port string) error { return s.answers(process, port, "/readyz") }

// answers waits until a process has something to say at a path.
func (s *site) answers(process, port, path string) error {
	return s.until(process+" is ready", process, func() bool {
		status, _, err := s.get("http://127.0.0.1:" + s.ports[port] + path)
		return err == nil && status == http.StatusOK
	})
}

func (s *site) get(url string) (int, []byte, error) {
	ctx, cancel := context.WithTimeout(s.c.ctx, 5*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, nil, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return res.StatusCode, body, err
}

// claviger runs the command line with --json in the site, decodes what it prints, and notes the fields.
func (s *site) claviger(into any, args ...string) error {
	if err := s.declareOpenProject(args); err != nil {
		return err
	}
	out, err := s.c.output(s.dir, nil, filepath.Join(s.bin, "claviger"), s.commandLine(args)...)
	if err != nil {
		return err
	}
	if err := s.noteFields(commandIn(args), out); err != nil {
		return err
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(out, into)
}

// ask gives the command of a reading, and returns what it says. Most are commands that print JSON. These are not:
//
//	run FLAGS            says which files a program of 'claviger run' finds
//	agent FLAGS          starts 'claviger agent'
//	vault PATH [BODY]    is a request to that agent
//	api PATH             is a GET request to 'claviger api'
//	api-audit CURSOR     returns the audit line that follows a cursor of that server
//	unseal VERSION       opens what the program with the pin has sealed
//	agent-unseal VERSION does the same through the agent
//	token SOURCE         verifies a new attestation token of that program, or of the agent
//	stream FILE          hashes the plaintext of a stream, in that program
//	agent-stream FILE    does the same through the agent
//	agent-seal NAME      has the agent seal a new stream
//	state NAME [TEXT]    reads a state in that program, wants its older blob refused, and appends the text
//	agent-state NAME     does the same through the agent, also with a text
//	guest-state FLAGS    does the same for the state of a guest
//	guest-receipt FLAGS  presents the newest blob of that state after a restore
//	pairs VERSION        uses that program's key pairs, with the files of a key version
//	agent-pairs VERSION  does the same through the agent
//	copied-disk FLAGS    opens a guest's disk and its copy
func (s *site) ask(args ...string) (said map[string]any, err error) {
	switch args[0] {
	case "run":
		return s.delivered(args)
	case "disk":
		if err := os.Truncate(s.path(args[2]), diskSize); err != nil { // see storedDiskSize
			return nil, err
		}
	case "repair":
		return s.askRepair(args)
	case "agent":
		return nil, s.startAgent(args)
	case "vault":
		return s.vault(args[1], strings.Join(args[2:], ""))
	case "api":
		return s.callAdminAPI(adminCall{route: "GET " + args[1]})
	case "api-audit":
		return s.readLineAfter(args[1])
	case "unseal":
		return s.unsealVersion(args[1])
	case "agent-unseal":
		return s.unsealWithAgent(args[1])
	case "token":
		return nil, s.verifyNewToken(args[1])
	case "stream":
		return s.hashStream(args[1])
	case "agent-stream":
		return s.hashStreamWithAgent(args[1])
	case "agent-seal":
		return nil, s.sealStreamWithAgent(args[1])
	case "state":
		return s.readState(args[1], args[2:]...)
	case "agent-state":
		return s.readStateWithAgent(args[1], args[2:]...)
	case "guest-state":
		return s.readGuestState(args[1:])
	case "guest-receipt":
		return nil, s.presentGuestState(args[1:])
	case "pairs":
		return s.usePairs(args[1])
	case "agent-pairs":
		return s.usePairsWithAgent(args[1])
	case "copied-disk":
		return nil, s.openCopiedDisk(args[1:])
	}
	err = s.claviger(&said, args...)
	return said, err
}

// commandIn is the command that arguments begin with.
func commandIn(args []string) string {
	command := "claviger"
	for _, a := range args {
		if strings.HasPrefix(a, "-") || strings.ContainsAny(a, "./") {
			break
		}
		if command += " " + a; strings.HasSuffix(command, " fn call") || strings.HasSuffix(command, " app call") {
			break // what follows is the function's, or the app's
		}
	}
	return command
}

// noteFields notes the fields of what the checkout's own commands printed.
func (s *site) noteFields(command string, out []byte) error {
	if s.server != "" {
		command += withPostgres
	}
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var v any
		err := dec.Decode(&v)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s --json printed no JSON: %w", command, err)
		}
		if s.bin == s.c.bin {
			jsonFields(v, "", func(field string) { s.c.seen[command+": "+field] = true })
		}
	}
}

// refused runs a command that must end with exit code 1 and say why in JSON, on standard error.
func (s *site) refused(args ...string) error { return s.refusedWith(nil, args...) }

// refusedWith is like refused, and also wants some members in the command's error.
func (s *site) refusedWith(want object, args ...string) error {
	switch args[0] {
	case "vault":
		if _, err := s.ask(args...); !errors.Is(err, errRefused) {
			return fmt.Errorf("%s: want status 400: %v", args[1], err)
		}
		return nil
	case "run":
		args = slices.Concat(args, []string{"--", "true"})
	}
	ctx, cancel := context.WithTimeout(s.c.ctx, time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(s.bin, "claviger"), s.commandLine(args)...)
	var why bytes.Buffer
	cmd.Dir, cmd.Stderr = s.dir, &why
	if err := cmd.Run(); cmd.ProcessState == nil || exitCode(cmd) != 1 {
		return fmt.Errorf("%s: want exit code 1: %v: %s", commandIn(args), err, s.c.plain(why.String()))
	}
	_, refusal, _ := strings.Cut(why.String(), "{") // ssh-keygen writes there too, when it signs
	refusal = "{" + refusal
	if len(want) > 0 {
		var got object
		if err := json.Unmarshal([]byte(refusal), &got); err != nil || !within(want, got) {
			return fmt.Errorf("%s: got the error %.400s, want %s", commandIn(args), refusal, asJSON(want))
		}
	}
	return s.noteFields(commandIn(args)+" (refused)", []byte(refusal))
}

// jsonFields names every field of a decoded value with the type of what is in it.
func jsonFields(v any, at string, found func(string)) {
	switch v := v.(type) {
	case map[string]any:
		for k, member := range v {
			jsonFields(member, strings.TrimPrefix(at+"."+k, "."), found)
		}
		if at != "" {
			found(at + " object")
		}
	case []any:
		for _, member := range v {
			jsonFields(member, at+"[]", found)
		}
		found(at + " array")
	case string:
		found(at + " string")
	case float64:
		found(at + " number")
	case bool:
		found(at + " boolean")
	}
}
